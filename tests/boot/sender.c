// Sends datagrams to each address of its command line, until the power goes off. It needs no Python.
//
// Each datagram contains the current phase, which /run/wm-phase names. Once a phase has had enough datagrams, its name
// appears in /run/wm-phase-done.
#include <fcntl.h>
#include <netdb.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

enum { ADDRESSES_MAX = 8, PAUSE_US = 50000, ROUNDS_PER_PHASE = 20 };

int main(int argc, char **argv) {
    const struct addrinfo hints = {.ai_flags = AI_NUMERICHOST, .ai_socktype = SOCK_DGRAM};
    struct addrinfo *addresses[ADDRESSES_MAX];
    int sockets[ADDRESSES_MAX];
    int count = argc - 1;
    if (count > ADDRESSES_MAX) return 2;
    for (int i = 0; i < count; i++) {
        if (getaddrinfo(argv[i + 1], "4009", &hints, &addresses[i]) != 0) return 2;
        sockets[i] = socket(addresses[i]->ai_family, SOCK_DGRAM | SOCK_NONBLOCK, 0);
        if (sockets[i] < 0) return 1;
    }
    // At the end of a shutdown, systemd kills all processes except those whose name begins with this sign.
    argv[0][0] = '@';

    char phase[64] = "boot";
    for (long rounds = 1;; rounds++) {
        char named[sizeof phase] = "";
        int file = open("/run/wm-phase", O_RDONLY);
        if (read(file, named, sizeof named - 1) > 0 && strcmp(named, phase) != 0) {
            strcpy(phase, named);
            rounds = 1;
        }
        close(file);
        for (int i = 0; i < count; i++)
            sendto(sockets[i], phase, strlen(phase), 0, addresses[i]->ai_addr, addresses[i]->ai_addrlen);
        if (rounds == ROUNDS_PER_PHASE) {
            file = open("/run/wm-phase-done", O_WRONLY | O_CREAT | O_TRUNC, 0644);
            write(file, phase, strlen(phase));
            close(file);
        }
        usleep(PAUSE_US);
    }
}
