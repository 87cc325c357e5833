services:
  api: {image: box, command: sleep 3600, stop_signal: SIGKILL, depends_on: [queue]}
  queue: {image: box}
