// node-client connect HOST: prints the source that the server sees. node-client own: prints the hostname's address.
const [action, host] = process.argv.slice(2);
if (action === "own") {
  require("dns").lookup(require("os").hostname(), (error, address) => console.log(error ? error.code : address));
} else {
  // Node 17 to 19 try only the first address by default.
  const socket = require("net").connect({ host, port: 80, autoSelectFamily: false });
  socket.on("data", (line) => { process.stdout.write(line); socket.destroy(); });
  socket.on("error", (error) => console.log(error.code === "ECONNREFUSED" ? "refused" : error.code));
}
