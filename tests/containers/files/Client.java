// java-client connect HOST: prints the source that the server sees. java-client own: prints the hostname's address.
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.net.InetAddress;
import java.net.Socket;

public class Client {
    public static void main(String[] words) throws Exception {
        if (words[0].equals("own")) {
            System.out.println(InetAddress.getLocalHost().getHostAddress());
            return;
        }
        try (Socket socket = new Socket(words[1], 80)) {
            System.out.println(new BufferedReader(new InputStreamReader(socket.getInputStream())).readLine());
        }
    }
}
