/* Installs the guard that the agent has stored, without Python, so that a broken installation still fails closed.
 *
 *   weavemesh-guard load       installs the nftables table, before the network starts
 *   weavemesh-guard hold       adds `unreachable` routes before nftables.service starts, and at boot removes the table
 *   weavemesh-guard restore    installs the table again after that service's flush, and removes those routes
 *   weavemesh-guard shutdown   adds `unreachable` routes that stay until the host is off
 *
 * This program knows no rules. It checks a file of finished netlink messages, which boot_file.py describes, and sends
 * them. It shares a record with the agent, which boot_record.py describes. The files in deploy/systemd run it.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#define STATE_DIR_DEFAULT "/var/lib/weavemesh"
#define RUN_DIR_DEFAULT "/run/weavemesh"
#define BOOT_FILE "guard.boot"
#define RECORD_FILE "boot-guard"
#define HELD_FILE "guard.held"
#define SHUTDOWN_FILE "guard.shutdown"
#define AGENT_LOCK_FILE "agent.pid"

/* musl comes without the kernel's headers, so these repeat linux/netlink.h and linux/rtnetlink.h. */
enum { NETLINK_ROUTE = 0, NETLINK_NETFILTER = 12, NLMSG_ERROR = 2, RTM_DELROUTE = 25 };
enum { NLM_F_REQUEST = 0x1, NLM_F_EXCL = 0x200 };
struct nlmsghdr {
    uint32_t length;
    uint16_t type, flags;
    uint32_t sequence, port;
};

enum { FILE_BYTES_MAX = 64 * 1024 * 1024 }; /* as in state_directory.py */

/* `start` is NULL if there is no content. The content of a file is followed by a zero byte. */
struct bytes {
    char *start;
    size_t size;
};
struct guard {
    struct bytes table, held_routes, shutdown_routes;
};

static const char *state_dir, *run_dir;

static int complain(const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    fputs("weavemesh-guard: ", stderr);
    vfprintf(stderr, format, arguments);
    fputc('\n', stderr);
    va_end(arguments);
    return 1;
}

/* -- SHA-256 (FIPS 180-4), the checksum of all state files -- */

static const uint32_t round_constants[64] = {
    0x428a2f98, 0x71374491, 0xb5c0fbcf, 0xe9b5dba5, 0x3956c25b, 0x59f111f1, 0x923f82a4, 0xab1c5ed5,
    0xd807aa98, 0x12835b01, 0x243185be, 0x550c7dc3, 0x72be5d74, 0x80deb1fe, 0x9bdc06a7, 0xc19bf174,
    0xe49b69c1, 0xefbe4786, 0x0fc19dc6, 0x240ca1cc, 0x2de92c6f, 0x4a7484aa, 0x5cb0a9dc, 0x76f988da,
    0x983e5152, 0xa831c66d, 0xb00327c8, 0xbf597fc7, 0xc6e00bf3, 0xd5a79147, 0x06ca6351, 0x14292967,
    0x27b70a85, 0x2e1b2138, 0x4d2c6dfc, 0x53380d13, 0x650a7354, 0x766a0abb, 0x81c2c92e, 0x92722c85,
    0xa2bfe8a1, 0xa81a664b, 0xc24b8b70, 0xc76c51a3, 0xd192e819, 0xd6990624, 0xf40e3585, 0x106aa070,
    0x19a4c116, 0x1e376c08, 0x2748774c, 0x34b0bcb5, 0x391c0cb3, 0x4ed8aa4a, 0x5b9cca4f, 0x682e6ff3,
    0x748f82ee, 0x78a5636f, 0x84c87814, 0x8cc70208, 0x90befffa, 0xa4506ceb, 0xbef9a3f7, 0xc67178f2,
};

static uint32_t rotate(uint32_t word, int bits) { return word >> bits | word << (32 - bits); }

static void hash_block(uint32_t hash[8], const unsigned char block[64]) {
    uint32_t w[64], v[8];
    for (int t = 0; t < 16; t++) {
        const unsigned char *word = block + 4 * t;
        w[t] = (uint32_t)word[0] << 24 | word[1] << 16 | word[2] << 8 | word[3];
    }
    for (int t = 16; t < 64; t++) {
        uint32_t sigma0 = rotate(w[t - 15], 7) ^ rotate(w[t - 15], 18) ^ w[t - 15] >> 3;
        uint32_t sigma1 = rotate(w[t - 2], 17) ^ rotate(w[t - 2], 19) ^ w[t - 2] >> 10;
        w[t] = sigma1 + w[t - 7] + sigma0 + w[t - 16];
    }
    /* `v` holds the standard's variables a to h. */
    memcpy(v, hash, sizeof v);
    for (int t = 0; t < 64; t++) {
        uint32_t sum0 = rotate(v[0], 2) ^ rotate(v[0], 13) ^ rotate(v[0], 22);
        uint32_t sum1 = rotate(v[4], 6) ^ rotate(v[4], 11) ^ rotate(v[4], 25);
        uint32_t choice = (v[4] & v[5]) ^ (~v[4] & v[6]);
        uint32_t majority = (v[0] & v[1]) ^ (v[0] & v[2]) ^ (v[1] & v[2]);
        uint32_t t1 = v[7] + sum1 + choice + round_constants[t] + w[t];
        memmove(v + 1, v, 7 * sizeof *v);
        v[4] += t1;
        v[0] = t1 + sum0 + majority;
    }
    for (int i = 0; i < 8; i++) hash[i] += v[i];
}

static void sha256(struct bytes content, char hex[65]) {
    uint32_t hash[8] = {0x6a09e667, 0xbb67ae85, 0x3c6ef372, 0xa54ff53a, 0x510e527f, 0x9b05688c, 0x1f83d9ab, 0x5be0cd19};
    size_t rest = content.size % 64, whole = content.size - rest;
    for (size_t at = 0; at < whole; at += 64) hash_block(hash, (unsigned char *)content.start + at);

    /* The padding is a one bit, zeros, and the length in bits. */
    unsigned char tail[128] = {0};
    size_t tail_size = rest < 56 ? 64 : 128;
    memcpy(tail, content.start + whole, rest);
    tail[rest] = 0x80;
    for (int i = 0; i < 8; i++) tail[tail_size - 1 - i] = (uint64_t)content.size * 8 >> 8 * i;
    for (size_t at = 0; at < tail_size; at += 64) hash_block(hash, tail + at);
    for (int i = 0; i < 8; i++) sprintf(hex + 8 * i, "%08x", hash[i]);
}

/* -- Files. The process is short-lived, so it frees no memory. -- */

static char *join(const char *first, const char *separator, const char *second) {
    char *joined;
    if (asprintf(&joined, "%s%s%s", first, separator, second) < 0) exit(complain("out of memory"));
    return joined;
}

static char *path_of(const char *directory, const char *name) { return join(directory, "/", name); }

static int exists(const char *directory, const char *name) { return access(path_of(directory, name), F_OK) == 0; }

static struct bytes read_file(const char *path) {
    struct bytes content = {0};
    struct stat status;
    /* A named pipe in place of the file must not block the boot. */
    int file = open(path, O_RDONLY | O_NONBLOCK);
    if (file < 0) return content;
    if (fstat(file, &status) == 0 && S_ISREG(status.st_mode) && status.st_size <= FILE_BYTES_MAX) {
        ssize_t size = status.st_size;
        char *start = calloc(size + 1, 1);
        if (start && read(file, start, size) == size) content = (struct bytes){start, size};
    }
    close(file);
    return content;
}

/* Returns the content after the first line if the length and the checksum on that line are right. */
static struct bytes unseal(struct bytes sealed) {
    char *newline = sealed.start ? memchr(sealed.start, '\n', sealed.size) : NULL;
    if (!newline) return (struct bytes){0};
    struct bytes content = {newline + 1, sealed.start + sealed.size - newline - 1};
    char digest[65], line[128];
    sha256(content, digest);
    snprintf(line, sizeof line, "weavemesh-state 1 %zu %s\n", content.size, digest);
    return strncmp(sealed.start, line, strlen(line)) == 0 ? content : (struct bytes){0};
}

/* Returns the content of a state file, or that of its backup copy if the file is missing or damaged. */
static struct bytes read_state(const char *directory, const char *name) {
    char *path = path_of(directory, name);
    struct bytes content = unseal(read_file(path));
    return content.start ? content : unseal(read_file(join(path, ".", "copy")));
}

/* `mode` is O_TRUNC or O_APPEND. Returns whether all was written. */
static int write_to_run_dir(const char *name, struct bytes content, int mode) {
    int file = open(path_of(run_dir, name), O_WRONLY | O_CREAT | mode, 0600);
    int is_written = file >= 0 && write(file, content.start, content.size) == (ssize_t)content.size;
    if (!is_written) complain("cannot write %s/%s: %s", run_dir, name, strerror(errno));
    if (file >= 0) close(file);
    return is_written;
}

/* Finds the directories as the agent does (config/folders.py). */
static void find_directories(void) {
    run_dir = getenv("WEAVEMESH_RUN_DIR");
    if (!run_dir || !*run_dir) run_dir = RUN_DIR_DEFAULT;
    state_dir = getenv("WEAVEMESH_STATE_DIR");
    if (state_dir && *state_dir) return;
    char *kept = read_state(strcmp(run_dir, RUN_DIR_DEFAULT) == 0 ? STATE_DIR_DEFAULT : run_dir, "state-folder").start;
    state_dir = kept ? kept : STATE_DIR_DEFAULT;
}

/* Fills `guard` and returns NULL, or returns what is wrong with the stored file. */
static const char *read_guard(struct guard *guard) {
    struct bytes content = read_state(state_dir, BOOT_FILE);
    if (!content.start) return exists(state_dir, BOOT_FILE) ? "is damaged" : "is missing";

    unsigned long long epoch;
    size_t table, held, shutdown;
    char *newline = memchr(content.start, '\n', content.size);
    if (!newline || sscanf(content.start, "guard 1 %llu %zu %zu %zu", &epoch, &table, &held, &shutdown) != 4 ||
        table + held + shutdown != (size_t)(content.start + content.size - newline - 1))
        return "has an unknown format";

    /* Each start of an agent advances the host's epoch. */
    char *host_epoch = read_state(state_dir, "epoch").start;
    if (host_epoch && strtoull(host_epoch, NULL, 10) > epoch) return "is outdated, because an agent has run since";

    guard->table = (struct bytes){newline + 1, table};
    guard->held_routes = (struct bytes){newline + 1 + table, held};
    guard->shutdown_routes = (struct bytes){newline + 1 + table + held, shutdown};
    return NULL;
}

/* -- Netlink. The messages in the file are not aligned, so their headers are copied. -- */

/* Sends one datagram, and returns the first error number or 0. The kernel responds at once, and only with errors. */
static int send_to_kernel(int protocol, struct bytes messages) {
    struct {
        struct nlmsghdr header;
        int32_t error;
    } reply;
    int kernel = socket(AF_NETLINK, SOCK_RAW, protocol), buffer_size = 2 * messages.size, error = 0;
    if (kernel < 0) return errno;
    setsockopt(kernel, SOL_SOCKET, SO_SNDBUFFORCE, &buffer_size, sizeof buffer_size);
    if (send(kernel, messages.start, messages.size, 0) < 0)
        error = errno;
    else if (recv(kernel, &reply, sizeof reply, MSG_DONTWAIT) < 0)
        error = errno == EAGAIN ? 0 : errno;
    else if (reply.header.type == NLMSG_ERROR)
        error = -reply.error;
    close(kernel);
    return error;
}

/* Takes the first message off `messages`, and copies its header. Returns no content at the end. */
static struct bytes next_message(struct bytes *messages, struct nlmsghdr *header) {
    if (messages->size < sizeof *header) return (struct bytes){0};
    memcpy(header, messages->start, sizeof *header);
    if (header->length < sizeof *header || header->length > messages->size) return (struct bytes){0};
    struct bytes message = {messages->start, header->length};
    messages->start += message.size;
    messages->size -= message.size;
    return message;
}

/* Returns the exit status. An agent's table is better than the stored one, which replaces any other. */
static int install_table(struct bytes table, int has_agent_run) {
    if (has_agent_run) {
        /* The second message creates the table. With this flag, the whole transaction fails if the table exists. */
        struct nlmsghdr header;
        struct bytes rest = table;
        next_message(&rest, &header);
        struct bytes creation = next_message(&rest, &header);
        header.flags |= NLM_F_EXCL;
        if (creation.start) memcpy(creation.start, &header, sizeof header);
    }
    int error = send_to_kernel(NETLINK_NETFILTER, table);
    if (!error || (has_agent_run && error == EEXIST)) return 0;
    return complain("the kernel refuses the nftables table (%s); check that it has the modules nf_tables and nft_*",
                    strerror(error));
}

/* Sends only the first three messages of the transaction, which delete the table, and the one that ends it. */
static void delete_table(struct bytes table) {
    struct nlmsghdr header;
    struct bytes rest = table, end = {0};
    for (int i = 0; i < 3; i++) next_message(&rest, &header);
    char *fourth = rest.start;
    for (struct bytes message; (message = next_message(&rest, &header)).start;) end = message;
    if (!end.start) return;
    memmove(fourth, end.start, end.size);
    send_to_kernel(NETLINK_NETFILTER, (struct bytes){table.start, fourth + end.size - table.start});
}

/* Returns the exit status. A route may exist already, and IPv6 may be disabled. */
static int add_routes(struct bytes routes) {
    struct nlmsghdr header;
    int status = 0;
    for (struct bytes route; (route = next_message(&routes, &header)).start;) {
        int error = send_to_kernel(NETLINK_ROUTE, route);
        if (error && error != EEXIST && error != EOPNOTSUPP && error != EACCES)
            status = complain("the kernel refuses a route (%s)", strerror(error));
    }
    return status;
}

/* Removes the routes that are noted in this file of the run directory, and the file. */
static void remove_routes(const char *name) {
    char *path = path_of(run_dir, name);
    struct bytes routes = read_file(path);
    struct nlmsghdr header;
    for (struct bytes route; (route = next_message(&routes, &header)).start;) {
        header.type = RTM_DELROUTE;
        header.flags = NLM_F_REQUEST;
        memcpy(route.start, &header, sizeof header);
        send_to_kernel(NETLINK_ROUTE, route);
    }
    unlink(path);
}

/* -- The verbs. Each returns the exit status. -- */

static void record(char *word) { write_to_run_dir(RECORD_FILE, (struct bytes){word, strlen(word)}, O_TRUNC); }

static int is_recorded(const char *word) {
    char *recorded = read_file(path_of(run_dir, RECORD_FILE)).start;
    return recorded && strcmp(recorded, word) == 0;
}

/* The agent creates this file, and leaves it until the next boot. */
static int has_agent_run(void) { return exists(run_dir, AGENT_LOCK_FILE); }

/* Returns whether weavemesh is in use in this boot, and has a usable guard. If so, it fills `guard`. */
static int is_in_use(struct guard *guard) {
    return exists(run_dir, RECORD_FILE) && !is_recorded("off") && !read_guard(guard);
}

/* A ruleset that the operator has stored under 0.6.0 can have our table with the flag `owner`. If the table exists
 * without that flag, the kernel refuses the whole file. So at boot, only the routes protect the host from `hold` until
 * `restore`.
 */
static int hold(void) {
    struct guard guard;
    int is_boot = !has_agent_run();
    if (!is_in_use(&guard)) {
        /* `load` may still come, once /var is mounted. It learns from this file that nftables.service is starting. */
        if (is_boot) write_to_run_dir(HELD_FILE, (struct bytes){"", 0}, O_APPEND);
        return 0;
    }
    /* The agent may change the stored guard before `restore` runs, so the routes are noted. */
    int status = write_to_run_dir(HELD_FILE, guard.held_routes, O_APPEND) ? add_routes(guard.held_routes) : 1;
    if (is_boot && !status) delete_table(guard.table);
    return status;
}

/* A soft reboot keeps the run directory and the routes, so this removes what a real reboot would. */
static void forget_last_boot(void) {
    char *agent_lock = path_of(run_dir, AGENT_LOCK_FILE);
    int is_agent_running = flock(open(agent_lock, O_RDONLY), LOCK_EX | LOCK_NB) < 0 && errno == EWOULDBLOCK;
    if (is_agent_running) return;
    unlink(agent_lock);
    unlink(path_of(run_dir, RECORD_FILE));
    remove_routes(SHUTDOWN_FILE);
}

static int load(void) {
    if (exists(run_dir, SHUTDOWN_FILE)) forget_last_boot();
    if (is_recorded("off")) return 0;
    struct guard guard;
    const char *fault = read_guard(&guard);
    int is_boot = !has_agent_run();
    /* A new host has no guard yet, and neither has one in the middle of an upgrade. */
    int is_needed = exists(state_dir, "epoch") && (is_boot || is_recorded("failed"));
    if (fault && !is_needed) {
        /* At boot, the state directory may only be unmounted. Without a record, a member's agent reports that. */
        if (!is_boot) record("on");
        return 0;
    }
    /* nftables.service may flush the table at any moment, and `restore` then needs the record. */
    record(is_boot ? "loaded" : "on");
    if (!fault && is_boot && exists(run_dir, HELD_FILE)) return hold();
    int status = fault ? complain("%s/%s %s; the agent replaces it when it starts", state_dir, BOOT_FILE, fault)
                       : install_table(guard.table, !is_boot);
    if (status) record("failed");
    return status;
}

static int restore(void) {
    struct guard guard;
    int status = is_in_use(&guard) ? install_table(guard.table, has_agent_run()) : 0;
    /* The routes know no exceptions, so they must go even if the table is missing. They could lock the owner out. */
    remove_routes(HELD_FILE);
    return status;
}

static int shut_down(void) {
    struct guard guard;
    struct bytes routes = is_in_use(&guard) ? guard.shutdown_routes : (struct bytes){"", 0};
    write_to_run_dir(SHUTDOWN_FILE, routes, O_TRUNC);
    return add_routes(routes);
}

static int (*verb_named(const char *name))(void) {
    if (strcmp(name, "load") == 0) return load;
    if (strcmp(name, "hold") == 0) return hold;
    if (strcmp(name, "restore") == 0) return restore;
    if (strcmp(name, "shutdown") == 0) return shut_down;
    return NULL;
}

int main(int count, char **arguments) {
    int (*verb)(void) = count == 2 ? verb_named(arguments[1]) : NULL;
    if (!verb) {
        fputs("usage: weavemesh-guard load|hold|restore|shutdown\n", stderr);
        fputs("Only the systemd units of weavemesh run this program.\n", stderr);
        return 2;
    }
    find_directories();
    /* `load` has no order against the other verbs, so this lock lets only one run at a time. */
    mkdir(run_dir, 0700);
    flock(open(run_dir, O_RDONLY | O_DIRECTORY), LOCK_EX);
    return verb();
}
