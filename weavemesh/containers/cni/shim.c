/* The CNI executable, which forwards one call of a container runtime to the weavemesh agent and prints the response.
 *
 * Invoked as "weavemesh-ipam", it is the IPAM plugin, which allocates addresses for other plugins. Invoked as
 * "loopback", it replaces the standard plugin of that name, and needs no agent. Under any other name, it is the
 * interface plugin. Invoked with a subcommand of netavark's plugin API, it is the network driver of Podman 5, and
 * passes "setup" and "teardown" on as ADD and DEL.
 *
 * Podman, nerdctl and ctr send no labels, and the first two cannot be asked while they wait for the plugin. So after
 * their ADD, a child of this process makes a DESCRIBE call. The agent follows the host's default Podman itself. It does
 * not know the options of other engines, or of a Podman with another storage, so the child asks those and reports their
 * output. For a pod of such a Podman, the child stays until the pod stops, because Podman calls no plugin when another
 * container joins the pod's network.
 *
 * The interface plugin and the IPAM plugin do not configure the network themselves. They handle only VERSION, unknown
 * commands and invalid variables. The agent receives the CNI_* variables, stdin, and the network namespaces, which are
 * passed as file descriptors because the agent may not see the runtime's mounts or processes. If no agent is running,
 * ADD fails with "try again later", and DEL succeeds after it has been saved to a file that the agent reads on startup
 * (a deferred DEL). Every wait has a deadline.
 *
 * frame.py describes the protocol. deploy/cni/build.sh builds this file.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <libgen.h>
#include <limits.h>
#include <net/if.h>
#include <poll.h>
#include <sched.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#define SOCKET_DEFAULT "/run/weavemesh/cni.sock"
#define DEFERRED_DELETES_DEFAULT "/var/lib/cni/weavemesh-tombstones"
#define VERSIONS "\"0.1.0\",\"0.2.0\",\"0.3.0\",\"0.3.1\",\"0.4.0\",\"1.0.0\",\"1.1.0\""
#define VERSION_NEWEST "1.1.0"
#define VERSION_ANSWER "{\"cniVersion\":\"" VERSION_NEWEST "\",\"supportedVersions\":[" VERSIONS "]}\n"
#define NETAVARK_INFO "{\"version\":\"1\",\"api_version\":\"1.0.0\"}\n"
#define NETLINK_NETFILTER 12 /* linux/netlink.h */
#define REMEDY "check that the weavemesh agent runs on this host"

enum { BAD_ENVIRONMENT = 4, IO_FAILURE = 5, DECODING_FAILURE = 6, TRY_AGAIN_LATER = 11, CANNOT_ADD = 50 };
enum {
    HAS_OWN_NETNS = 1, HAS_NETNS = 2, IS_IPAM = 4, IS_NETAVARK = 8, /* flags */
    HEADER_BYTES = 16, ANSWER_HEADER_BYTES = 12,
    ENVIRONMENT_BYTES_MAX = 64 * 1024,      /* as in frame.py */
    STDIN_BYTES_MAX = 1024 * 1024,          /* as in frame.py */
    ANSWER_BYTES_MAX = 1024 * 1024,         /* as in frame.py */
    DEFERRED_DELETE_BYTES_MAX = 128 * 1024, /* A typical DEL with its prevResult is 2 KiB. */
    DEFERRED_DELETES_MAX = 4096,            /* This exceeds the pods of any host, but cannot fill the disk. */
    STDIN_DEADLINE_S = 10,
    BACKLOG_PAUSE_MS = 10,
    AGENT_START_S = 20, /* At boot, systemd starts Podman's containers and the agent at the same time. */
    MARKED_WAIT_S = 2,  /* How long an agent has to delete the marker. */
    DESCRIBE_S = 300,   /* The engine may be busy. */
    RETRY_PAUSE_MS = 100,
    ENGINE_WORDS_MAX = 32,
    SUBCOMMAND_WORDS_MAX = 8,
    ID_BYTES = 65,
};

struct command {
    const char *name;
    int needs_container, needs_netns, deadline_s, code_if_down;
};
static const struct command commands[] = {
    {"ADD", 1, 1, 60, TRY_AGAIN_LATER}, {"DEL", 1, 0, 30, 0},         {"CHECK", 1, 1, 60, TRY_AGAIN_LATER},
    {"GC", 0, 0, 30, TRY_AGAIN_LATER},  {"STATUS", 0, 0, 1, CANNOT_ADD},
};

static char frame[HEADER_BYTES + ENVIRONMENT_BYTES_MAX + STDIN_BYTES_MAX + 2]; /* header, environment, stdin, zero */
static size_t environment_bytes, stdin_bytes;
static char answer[ANSWER_HEADER_BYTES + ANSWER_BYTES_MAX];
/* The reason why the call to the agent failed. */
static char reason[512];
static long long deadline_ms;
/* True if the executable was invoked as the IPAM plugin. */
static int is_ipam;
/* True if the executable was invoked by netavark. */
static int is_netavark;
/* Podman holds one lock for all of its networks during a call, so a wait for the agent delays unrelated containers.
 * After one wait in vain, this file beside the socket makes netavark's calls fail quickly. The agent deletes it when it
 * starts, stops or accepts a call.
 */
static char marker[PATH_MAX];
/* The command of the engine that has caused this call, with its global options. It is empty if there is none. */
static char *engine[ENGINE_WORDS_MAX + SUBCOMMAND_WORDS_MAX + 1];

static long long now_ms(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000LL + now.tv_nsec / 1000000;
}

/* Wait for `events` on the descriptor. Return 1 if it is ready, or 0 if the deadline passes first.
 * A descriptor with an error counts as ready, so that the next system call on it reports the error.
 */
static int is_ready(int descriptor, short events)
{
    struct pollfd waiting = {.fd = descriptor, .events = events};
    long long left;
    while ((left = deadline_ms - now_ms()) > 0)
        if (poll(&waiting, 1, (int)left) > 0)
            return 1;
    return 0;
}

/* Write all `count` bytes. Return 0 on success, or -1 on failure. */
static int write_all(int descriptor, const char *bytes, size_t count)
{
    while (count) {
        ssize_t written = write(descriptor, bytes, count);
        if (written <= 0 && errno != EINTR)
            return -1;
        bytes += written > 0 ? written : 0;
        count -= written > 0 ? (size_t)written : 0;
    }
    return 0;
}

/* Append `text` to a JSON string, replacing anything but printable ASCII with '?'. Return the new length. */
static size_t append_escaped(char *to, size_t at, size_t size, const char *text)
{
    for (; *text && at + 3 < size; text++) {
        if (*text == '"' || *text == '\\')
            to[at++] = '\\';
        to[at++] = *text >= 0x20 && *text < 0x7f ? *text : '?';
    }
    to[at] = 0;
    return at;
}

/* Return the configuration's cniVersion, or the newest version if a simple text search does not find it. */
static const char *answer_version(void)
{
    static char version[16];
    const char *key = strstr(frame + HEADER_BYTES + environment_bytes, "\"cniVersion\"");
    if (key) {
        key += strlen("\"cniVersion\"");
        key += strspn(key, " \t\r\n:");
        size_t length = *key == '"' ? strspn(key + 1, "0123456789.") : 0;
        if (length && length < sizeof version && key[1 + length] == '"')
            return memcpy(version, key + 1, length);
    }
    return VERSION_NEWEST;
}

/* Print an error object (SPEC "Error") and exit with status 1. */
static void __attribute__((noreturn, format(printf, 3, 4)))
fail(int code, const char *details, const char *format, ...)
{
    char message[1024], body[4096];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(message, sizeof message, format, arguments);
    va_end(arguments);
    size_t at = (size_t)(is_netavark ? snprintf(body, 128, "{\"error\":\"")
                                     : snprintf(body, 128, "{\"cniVersion\":\"%s\",\"code\":%d,\"msg\":\"",
                                                answer_version(), code));
    at = append_escaped(body, at, sizeof body - 64, message);
    at += (size_t)snprintf(body + at, 32, !*details ? "" : is_netavark ? "; " : "\",\"details\":\"");
    at = append_escaped(body, at, sizeof body - 16, details);
    at += (size_t)snprintf(body + at, 8, "\"}\n");
    write_all(STDOUT_FILENO, body, at);
    exit(1);
}

static const char *variable(const char *name, const char *otherwise)
{
    const char *value = getenv(name);
    return value && *value ? value : otherwise;
}

static int is_container_id(const char *text)
{
    static const char allowed[] = "_.-abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789";
    return *text && strchr(allowed + 3, *text) && !text[strspn(text, allowed)];
}

static int is_interface_name(const char *text)
{
    size_t length = strlen(text);
    return length && length <= 15 && strcmp(text, ".") && strcmp(text, "..") && !text[strcspn(text, "/: \t\n\v\f\r")];
}

/* Open CNI_NETNS and return the descriptor. Return -1 if it is unset, not needed, or cannot be opened (see errno). */
static int open_netns(const struct command *command)
{
    const char *path = variable("CNI_NETNS", "");
    /* O_NONBLOCK prevents the call from blocking if the path is a named pipe. */
    return *path && command->needs_container ? open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK) : -1;
}

/* Exit with an error if a variable that the command needs is missing or invalid. */
static void check_variables(const struct command *command, int descriptor, int error)
{
    const char *container = "", *interface = "", *netns = "", *path = variable("CNI_NETNS", "");
    if (command->needs_container && !is_container_id(variable("CNI_CONTAINERID", "")))
        container = " CNI_CONTAINERID";
    if (command->needs_container && !is_interface_name(variable("CNI_IFNAME", "")))
        interface = " CNI_IFNAME";
    /* The IPAM plugin does not need a network namespace. */
    if (command->needs_netns && !is_ipam && descriptor < 0)
        netns = " CNI_NETNS";
    if (*container || *interface || *netns)
        fail(BAD_ENVIRONMENT, *netns && *path ? strerror(error) : "", "missing or invalid variables:%s%s%s", container,
             interface, netns);
}

/* Copy the CNI_* variables into the frame, before any stdin. The rest of the runtime's environment is not sent. */
static void read_environment(void)
{
    extern char **environ;
    static char variables[ENVIRONMENT_BYTES_MAX];
    size_t total = 0;
    for (char **entry = environ; *entry; entry++) {
        size_t size = strlen(*entry) + 1;
        if (strncmp(*entry, "CNI_", 4))
            continue;
        if (total + size > ENVIRONMENT_BYTES_MAX)
            fail(BAD_ENVIRONMENT, "", "the CNI_* variables together are longer than %d bytes", ENVIRONMENT_BYTES_MAX);
        memcpy(variables + total, *entry, size);
        total += size;
    }
    memmove(frame + HEADER_BYTES + total, frame + HEADER_BYTES + environment_bytes, stdin_bytes + 1);
    memcpy(frame + HEADER_BYTES, variables, total);
    environment_bytes = total;
}

static void read_stdin(int deadline_s)
{
    char *start = frame + HEADER_BYTES + environment_bytes;
    deadline_ms = now_ms() + deadline_s * 1000;
    for (;;) {
        if (!is_ready(STDIN_FILENO, POLLIN))
            fail(IO_FAILURE, "", "stdin was not closed within %d s", deadline_s);
        ssize_t count = read(STDIN_FILENO, start + stdin_bytes, STDIN_BYTES_MAX + 1 - stdin_bytes);
        if (count < 0 && errno != EINTR && errno != EAGAIN)
            fail(IO_FAILURE, strerror(errno), "stdin cannot be read");
        if (!count)
            return;
        stdin_bytes += count > 0 ? (size_t)count : 0;
        if (stdin_bytes > STDIN_BYTES_MAX)
            fail(DECODING_FAILURE, "", "the configuration on stdin is longer than %d bytes", STDIN_BYTES_MAX);
    }
}

static size_t finish_frame(uint32_t flags)
{
    flags |= (is_ipam ? IS_IPAM : 0) | (is_netavark ? IS_NETAVARK : 0);
    uint32_t numbers[] = {htonl(flags), htonl((uint32_t)environment_bytes), htonl((uint32_t)stdin_bytes)};
    memcpy(frame, "WMC1", 4);
    memcpy(frame + 4, numbers, sizeof numbers);
    return HEADER_BYTES + environment_bytes + stdin_bytes;
}

static int set_reason(const char *what, const char *why)
{
    snprintf(reason, sizeof reason, "%s%s%s", what, *why ? ": " : "", why);
    return -1;
}

/* Connect to the agent and return the socket. Wait up to `wait_s` for an agent that does not listen yet.
 * On failure, set `reason` and return -1.
 */
static int connect_agent(const char *path, int wait_s)
{
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    if (strlen(path) >= sizeof address.sun_path)
        return set_reason("the socket path is too long", "");
    strcpy(address.sun_path, path);
    int agent = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (agent < 0)
        return set_reason("cannot create a socket", strerror(errno));
    for (long long until_ms = now_ms() + wait_s * 1000; connect(agent, (struct sockaddr *)&address, sizeof address);) {
        int is_busy = errno == EAGAIN || errno == EINTR;
        if (!is_busy && now_ms() >= until_ms)
            return set_reason("cannot connect", strerror(errno));
        if (now_ms() + BACKLOG_PAUSE_MS >= deadline_ms)
            return set_reason("the agent is busy", "too many calls are waiting");
        poll(NULL, 0, is_busy ? BACKLOG_PAUSE_MS : RETRY_PAUSE_MS);
    }
    return agent;
}

/* Send the frame and the namespace descriptors that are not -1. On failure, set `reason` and return -1. */
static int send_call(int agent, int own_netns, int netns)
{
    int descriptors[2], count = 0;
    uint32_t flags = 0;
    if (own_netns >= 0)
        descriptors[count++] = own_netns, flags |= HAS_OWN_NETNS;
    if (netns >= 0)
        descriptors[count++] = netns, flags |= HAS_NETNS;
    _Alignas(struct cmsghdr) char control[CMSG_SPACE(sizeof descriptors)] = {0};
    for (size_t sent = 0, size = finish_frame(flags); sent < size;) {
        struct iovec rest = {.iov_base = frame + sent, .iov_len = size - sent};
        struct msghdr message = {.msg_iov = &rest, .msg_iovlen = 1};
        if (!sent && count) {
            message.msg_control = control;
            message.msg_controllen = CMSG_SPACE((size_t)count * sizeof(int));
            struct cmsghdr *header = CMSG_FIRSTHDR(&message);
            header->cmsg_level = SOL_SOCKET;
            header->cmsg_type = SCM_RIGHTS;
            header->cmsg_len = CMSG_LEN((size_t)count * sizeof(int));
            memcpy(CMSG_DATA(header), descriptors, (size_t)count * sizeof(int));
        }
        if (!is_ready(agent, POLLOUT))
            return set_reason("the agent does not read the call", "");
        ssize_t written = sendmsg(agent, &message, MSG_NOSIGNAL);
        if (written < 0 && errno != EAGAIN && errno != EINTR)
            return set_reason("the agent closed the connection", strerror(errno));
        sent += written > 0 ? (size_t)written : 0;
    }
    return 0;
}

/* Read the agent's response, set `status`, and return the output's length. On failure, set `reason` and return -1. */
static long receive_answer(int agent, int *status)
{
    size_t got = 0, wanted = ANSWER_HEADER_BYTES;
    uint32_t numbers[2]; /* status, bytes */
    while (got < wanted) {
        if (!is_ready(agent, POLLIN))
            return set_reason("the agent did not answer in time", "");
        ssize_t count = recv(agent, answer + got, wanted - got, 0);
        if (count < 0 && (errno == EAGAIN || errno == EINTR))
            continue;
        if (count <= 0)
            return set_reason("the agent closed the connection without an answer", count ? strerror(errno) : "");
        got += (size_t)count;
        if (got == ANSWER_HEADER_BYTES && wanted == ANSWER_HEADER_BYTES) {
            memcpy(numbers, answer + 4, sizeof numbers);
            if (memcmp(answer, "WMA1", 4) || ntohl(numbers[1]) > ANSWER_BYTES_MAX)
                return set_reason("the answer is not from a weavemesh agent", "");
            *status = (int)(ntohl(numbers[0]) & 0x7f);
            wanted += ntohl(numbers[1]);
        }
    }
    return (long)(got - ANSWER_HEADER_BYTES);
}

static int is_marked(void)
{
    return is_netavark && !access(marker, F_OK);
}

/* Like `connect_agent`, but give up soon if the marker exists and no agent deletes it. */
static int connect_unless_marked(const char *path, int wait_s)
{
    if (!is_marked())
        return connect_agent(path, wait_s);
    long long whole_deadline_ms = deadline_ms;
    deadline_ms = now_ms() + MARKED_WAIT_S * 1000;
    int agent = connect_agent(path, 0);
    while (agent >= 0 && is_marked()) {
        if (now_ms() >= deadline_ms) {
            close(agent);
            return set_reason("the agent still does not answer", "");
        }
        poll(NULL, 0, BACKLOG_PAUSE_MS);
    }
    deadline_ms = whole_deadline_ms;
    return agent;
}

/* Forward the call to the agent, print its response, and return the exit status.
 * On failure, set `reason` and return -1.
 */
static int call_agent(const char *path, int netns, int wait_s)
{
    int status = 0, agent = connect_unless_marked(path, wait_s);
    if (agent < 0)
        return -1;
    int own_netns = open("/proc/self/ns/net", O_RDONLY | O_CLOEXEC);
    long size = send_call(agent, own_netns, netns) ? -1 : receive_answer(agent, &status);
    close(own_netns);
    close(agent);
    if (size < 0)
        return -1;
    return write_all(STDOUT_FILENO, answer + ANSWER_HEADER_BYTES, (size_t)size) ? 1 : status;
}

static int is_full(int folder)
{
    int count = -2; /* "." and ".." */
    DIR *entries = fdopendir(dup(folder));
    while (entries && count < DEFERRED_DELETES_MAX && readdir(entries))
        count++;
    return count >= DEFERRED_DELETES_MAX;
}

static void make_folders(const char *path)
{
    char part[4096];
    for (const char *slash = path; (slash = strchr(slash + 1, '/'));)
        if (snprintf(part, sizeof part, "%.*s", (int)(slash - path), path) < (int)sizeof part)
            mkdir(part, 0755);
    mkdir(path, 0700);
}

static void create_marker(void)
{
    char folder[sizeof marker];
    make_folders(dirname(strcpy(folder, marker)));
    close(open(marker, O_WRONLY | O_CREAT | O_NOFOLLOW | O_CLOEXEC, 0600));
}

/* Extend an FNV-1a hash with `text`, including its terminating zero byte. */
static uint64_t hash_more(uint64_t hash, const char *text)
{
    do
        hash = (hash ^ (unsigned char)*text) * 1099511628211ULL;
    while (*text++);
    return hash;
}

/* Save the DEL call to a file for the agent. Return NULL on success, or an error message.
 * The file is named after a hash of the call, so a repeated DEL produces only one file.
 */
static const char *save_deferred_delete(const char *path)
{
    size_t size = finish_frame(0);
    if (size > DEFERRED_DELETE_BYTES_MAX)
        return "the configuration is too long";
    /* The hash leaves out CNI_ARGS, because some runtimes reorder its entries. */
    uint64_t hash = 14695981039346656037ULL + (uint64_t)is_ipam;
    hash = hash_more(hash, variable("CNI_CONTAINERID", ""));
    hash = hash_more(hash, variable("CNI_IFNAME", ""));
    hash = hash_more(hash, frame + HEADER_BYTES + environment_bytes);
    make_folders(path);
    int folder = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (folder < 0)
        return strerror(errno);
    if (is_full(folder))
        return "too many DELs are saved there";
    char name[64], temporary[64];
    snprintf(name, sizeof name, "%016llx.tombstone", (unsigned long long)hash);
    snprintf(temporary, sizeof temporary, ".%016llx.%d", (unsigned long long)hash, (int)getpid());
    unlinkat(folder, temporary, 0);
    int file = openat(folder, temporary, O_WRONLY | O_CREAT | O_EXCL | O_NOFOLLOW | O_CLOEXEC, 0600);
    if (file < 0)
        return strerror(errno);
    if (!write_all(file, frame, size) && !fsync(file) && !renameat(folder, temporary, folder, name) && !fsync(folder))
        return NULL;
    const char *why = strerror(errno);
    unlinkat(folder, temporary, 0);
    return why;
}

/* Act as the "loopback" plugin, whose ADD brings up lo in the network namespace. Return the exit status. */
static int run_loopback(const struct command *command, int netns)
{
    if (!command->needs_netns)
        return 0;
    struct ifreq lo = {.ifr_name = "lo"};
    int inside = setns(netns, CLONE_NEWNET) ? -1 : socket(AF_INET, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    if (inside < 0 || ioctl(inside, SIOCGIFFLAGS, &lo))
        fail(IO_FAILURE, strerror(errno), "lo cannot be read in CNI_NETNS");
    if (!strcmp(command->name, "CHECK")) {
        if (!(lo.ifr_flags & IFF_UP))
            fail(IO_FAILURE, "", "lo is down");
        return 0;
    }
    lo.ifr_flags |= IFF_UP;
    if (ioctl(inside, SIOCSIFFLAGS, &lo))
        fail(IO_FAILURE, strerror(errno), "lo cannot be brought up");
    return dprintf(STDOUT_FILENO, "{\"cniVersion\":\"%s\"}\n", answer_version()) < 0;
}

static int ends_with(const char *text, const char *end)
{
    size_t length = strlen(text), wanted = strlen(end);
    return length >= wanted && !strcmp(text + length - wanted, end);
}

/* Read a file of a process in /proc into `to`, and end it with two zero bytes. */
static void read_process_file(pid_t process, const char *name, char *to, size_t size)
{
    char path[64];
    snprintf(path, sizeof path, "/proc/%d/%s", (int)process, name);
    int file = open(path, O_RDONLY | O_CLOEXEC);
    ssize_t count = file < 0 ? 0 : read(file, to, size - 2);
    memset(to + (count > 0 ? count : 0), 0, 2);
    close(file);
}

/* Copy the options that tell the engine where its containers are. They come before its subcommand. */
static void copy_engine_options(pid_t process)
{
    static const char *const wanted[] = {"--root", "--runroot", "--storage-driver", "--tmpdir", "--db-backend",
                                         "--namespace", "--address", "--data-root", NULL};
    static char words[8192];
    read_process_file(process, "cmdline", words, sizeof words);
    char *word = words + strlen(words) + 1;
    for (int count = 1; *word == '-' && count + 2 <= ENGINE_WORDS_MAX; word += strlen(word) + 1) {
        size_t length = strcspn(word, "=");
        const char *const *name = wanted;
        while (*name && (strlen(*name) != length || strncmp(*name, word, length)))
            name++;
        if (*name)
            engine[count++] = word;
        if (*name && !word[length])
            engine[count++] = word += length + 1;
    }
}

static int is_option(const char *name, const char *letter, const char *word)
{
    size_t length = strcspn(name, "=");
    return length && (!strncmp(name, letter, length) || (length == strlen(word) && !strncmp(name, word, length)));
}

/* Turn the options that tell ctr where its containers are into the variables that have the same effect. */
static void export_ctr_options(pid_t process)
{
    static char words[8192];
    read_process_file(process, "cmdline", words, sizeof words);
    for (char *word = words + strlen(words) + 1; *word == '-'; word += strlen(word) + 1) {
        char *name = word + strspn(word, "-"), *value = strchr(name, '=');
        /* Every other global option has a value. */
        if (!strcmp(name, "debug"))
            continue;
        value = value ? value + 1 : (word += strlen(word) + 1);
        if (is_option(name, "a", "address"))
            setenv("CONTAINERD_ADDRESS", value, 1);
        if (is_option(name, "n", "namespace"))
            setenv("CONTAINERD_NAMESPACE", value, 1);
        if (!*word)
            return;
    }
}

/* Fill in `engine` if Podman, nerdctl or ctr has started this process, directly or through another plugin. */
static void find_engine(void)
{
    static char program[PATH_MAX];
    pid_t process = getppid();
    for (int level = 0; level < 2 && process > 0; level++) {
        char path[64], status[512];
        snprintf(path, sizeof path, "/proc/%d/exe", (int)process);
        ssize_t length = readlink(path, program, sizeof program - 1);
        program[length > 0 ? length : 0] = 0;
        /* An upgrade may have replaced the program. */
        if (ends_with(program, " (deleted)"))
            *strrchr(program, ' ') = 0;
        if (ends_with(program, "/podman") || ends_with(program, "/nerdctl") || ends_with(program, "/ctr")) {
            engine[0] = program;
            (ends_with(program, "/ctr") ? export_ctr_options : copy_engine_options)(process);
            setenv("CNI_WEAVEMESH_ENGINE", strrchr(program, '/') + 1, 1);
            return;
        }
        read_process_file(process, "status", status, sizeof status);
        const char *parent = strstr(status, "\nPPid:");
        process = parent ? atoi(parent + strlen("\nPPid:")) : 0;
    }
}

/* Copy the first string that has this key, such as "\"Pod\"", from the JSON in the call's stdin. It may be empty. */
static void copy_value(const char *key, char *to, size_t size)
{
    const char *value = strstr(frame + HEADER_BYTES + environment_bytes, key);
    value = value ? value + strlen(key) : "";
    value += strspn(value, " \t\r\n:");
    value += *value == '"';
    snprintf(to, size, "%.*s", (int)strcspn(value, "\""), value);
}

/* Start the engine with a subcommand, whose words end with NULL. Its output becomes `output`. Exit on failure. */
static pid_t start_engine(char *const *words, int output, unsigned timeout_s)
{
    int ends[2];
    pid_t child = pipe2(ends, O_CLOEXEC) ? -1 : fork();
    if (child < 0)
        _exit(1);
    if (!child) {
        char **end = engine;
        while (*end)
            end++;
        while (*words)
            *end++ = *words++;
        alarm(timeout_s);
        dup2(ends[1], STDOUT_FILENO);
        execv(engine[0], engine);
        _exit(1);
    }
    dup2(ends[0], output);
    close(ends[0]);
    close(ends[1]);
    return child;
}

/* Append `count` bytes to the call's stdin. Exit if they do not fit. */
static void append(const char *bytes, size_t count)
{
    if (stdin_bytes + count > STDIN_BYTES_MAX)
        _exit(1);
    memcpy(frame + HEADER_BYTES + environment_bytes + stdin_bytes, bytes, count);
    stdin_bytes += count;
}

/* Run a subcommand of the engine, and append its output, `end` and a zero byte to the call's stdin.
 * Return whether it succeeded.
 */
static int ask_engine(char *const *words, const char *end)
{
    int status;
    pid_t child = start_engine(words, STDIN_FILENO, DESCRIBE_S);
    read_stdin(DESCRIBE_S);
    append(end, strlen(end) + 1);
    return waitpid(child, &status, 0) == child && !status;
}

/* Put the description of a container of ctr into the call's stdin, in the form of the other engines' `inspect`. */
static int inspect_with_ctr(char *id)
{
    /* ctr puts containerd's namespace before the ID. */
    const char *namespace = variable("CONTAINERD_NAMESPACE", "default");
    size_t length = strlen(namespace);
    char *name = !strncmp(id, namespace, length) && id[length] == '-' ? id + length + 1 : id, start[512];
    snprintf(start, sizeof start, "[{\"Id\":\"%.255s\",\"Config\":", id);
    append(start, strlen(start));
    return ask_engine((char *[]){"containers", "info", name, NULL}, "}]");
}

/* Return whether the described container has the network of a whole pod. podman-compose's pods share no network. */
static int is_infra(void)
{
    char value[8];
    copy_value("\"IsInfra\"", value, sizeof value);
    return !strncmp(value, "true", 4);
}

/* Put a container's description into the call's stdin, and return whether that succeeded. `pod` gets its pod's ID. */
static int inspect(char *id, char pod[ID_BYTES])
{
    stdin_bytes = 0;
    if (ends_with(engine[0], "/ctr"))
        return inspect_with_ctr(id);
    if (!ask_engine((char *[]){"container", "inspect", id, NULL}, ""))
        return 0;
    copy_value("\"Pod\"", pod, ID_BYTES);
    if (!*pod)
        return 1;
    /* The container that has a pod's network lacks the labels of the pod's other containers, and often the pod's. */
    char of_pod[ID_BYTES + 16], *labels = "--format={{json .Labels}}";
    snprintf(of_pod, sizeof of_pod, "--filter=pod=%s", pod);
    if (!ask_engine((char *[]){"pod", "inspect", labels, pod, NULL}, ""))
        return 0;
    return !is_infra() || ask_engine((char *[]){"ps", "--all", of_pod, labels, NULL}, "");
}

/* Send the description. While no agent runs, try again for as long as the container's namespace exists. */
static void send_description(const char *path)
{
    do
        deadline_ms = now_ms() + DESCRIBE_S * 1000;
    while (call_agent(path, -1, 0) < 0 && !poll(NULL, 0, RETRY_PAUSE_MS) && !access(variable("CNI_NETNS", ""), F_OK));
}

/* Describe a pod again whenever it has gained or lost a container after `since`, until its container `id` ends. */
static void follow_pod(const char *path, char *id, const char *pod, struct timespec since)
{
    static char line[STDIN_BYTES_MAX / 2];
    char option[64], same_pod[ID_BYTES];
    snprintf(option, sizeof option, "--since=%lld.%09ld", (long long)since.tv_sec, since.tv_nsec);
    FILE *events = fopen("/dev/null", "re");
    if (!events)
        return;
    char *const words[] = {"events", option, "--filter=type=container", "--filter=event=create", "--filter=event=died",
                           "--filter=event=remove", "--format={{.Status}} {{.ID}} {{.PodID}} {{json .Attributes}}",
                           NULL};
    pid_t child = start_engine(words, fileno(events), 0);
    while (fgets(line, sizeof line, events)) {
        char *labels = line, *status = strsep(&labels, " "), *container = strsep(&labels, " ");
        const char *its_pod = strsep(&labels, " ");
        if (labels && !strcmp(container, id))
            break;
        if (!labels || strcmp(its_pod, pod))
            continue;
        /* `inspect` waits until the new container runs. The event has its labels earlier, so add those at once. */
        if (!strcmp(status, "create") && stdin_bytes) {
            stdin_bytes--;
            append(labels, strlen(labels) + 1);
            send_description(path);
        }
        if (strcmp(status, "died") && inspect(id, same_pod))
            send_description(path);
    }
    kill(child, SIGKILL);
}

/* Start a process that reports the container's labels to the agent, as soon as the engine answers. */
static void describe_later(const char *path, int netns)
{
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (!engine[0] || fork())
        return;
    /* The engine waits until the plugin's output is closed. */
    setsid();
    close(netns);
    int nothing = open("/dev/null", O_RDWR);
    for (int descriptor = STDIN_FILENO; descriptor <= STDERR_FILENO; descriptor++)
        dup2(nothing, descriptor);
    is_ipam = is_netavark = 0;
    setenv("CNI_COMMAND", "DESCRIBE", 1);
    stdin_bytes = 0;
    read_environment();
    /* A call without a description asks the agent to inspect the container itself. */
    if (ends_with(engine[0], "/podman") && !call_agent(path, -1, 0))
        _exit(0);
    char *id = getenv("CNI_CONTAINERID"), pod[ID_BYTES] = "";
    if (!inspect(id, pod))
        _exit(1);
    send_description(path);
    /* The process must not keep the user's file system busy. */
    if (*pod && is_infra() && !chdir("/"))
        follow_pod(path, id, pod, now);
    _exit(0);
}

/* End a container's published ports while no agent runs, so that another server can have them. Beside its socket, the
 * agent has left the nftables transaction that does so (published_ports.py). If this fails, the next agent ends them.
 */
static void end_published_ports(const char *socket_path)
{
    char directory[PATH_MAX], path[PATH_MAX];
    snprintf(directory, sizeof directory, "%s", socket_path);
    snprintf(path, sizeof path, "%s/published/%s", dirname(directory), variable("CNI_CONTAINERID", ""));
    struct stat status;
    int file = open(path, O_RDONLY | O_CLOEXEC);
    if (file < 0 || fstat(file, &status))
        return;
    int size = status.st_size, kernel = socket(AF_NETLINK, SOCK_RAW | SOCK_CLOEXEC, NETLINK_NETFILTER);
    setsockopt(kernel, SOL_SOCKET, SO_SNDBUFFORCE, &size, sizeof size);
    if (send(kernel, mmap(NULL, size, PROT_READ, MAP_PRIVATE, file, 0), size, 0) < 0)
        dprintf(STDERR_FILENO, "weavemesh: the published ports stay until the agent starts\n");
}

/* Answer netavark's subcommand and exit, or set the variables of the CNI call that corresponds to it. */
static void translate_netavark(const char *subcommand, const char *netns)
{
    int is_setup = !strcmp(subcommand, "setup"), is_create = !strcmp(subcommand, "create");
    if (!strcmp(subcommand, "info"))
        exit(write_all(STDOUT_FILENO, NETAVARK_INFO, strlen(NETAVARK_INFO)) != 0);
    if (!is_setup && !is_create && strcmp(subcommand, "teardown"))
        return;
    is_netavark = 1;
    if (geteuid() || strcmp(variable("_CONTAINERS_ROOTLESS_UID", "0"), "0"))
        fail(BAD_ENVIRONMENT, "run podman as root", "the containers of rootless Podman cannot join the mesh");
    read_stdin(STDIN_DEADLINE_S);
    if (is_create)
        exit(write_all(STDOUT_FILENO, frame + HEADER_BYTES, stdin_bytes) != 0);
    char id[ID_BYTES];
    copy_value("\"container_id\"", id, sizeof id);
    setenv("CNI_CONTAINERID", id, 1);
    setenv("CNI_COMMAND", is_setup ? "ADD" : "DEL", 1);
    setenv("CNI_NETNS", netns, 1);
}

int main(int count, char **arguments)
{
    if (count > 1)
        translate_netavark(arguments[1], count > 2 ? arguments[2] : "");
    const char *name = getenv("CNI_COMMAND");
    is_ipam = count > 0 && ends_with(arguments[0], "-ipam");
    if (!name) {
        dprintf(STDERR_FILENO, "weavemesh: CNI %s plugin; supports CNI versions [%s]\n",
                is_ipam ? "IPAM" : "interface", VERSIONS);
        return 0;
    }
    if (!strcmp(name, "VERSION"))
        return write_all(STDOUT_FILENO, VERSION_ANSWER, strlen(VERSION_ANSWER)) != 0;
    const struct command *command = NULL;
    for (size_t i = 0; i < sizeof commands / sizeof *commands; i++)
        if (!strcmp(name, commands[i].name))
            command = &commands[i];
    if (!command)
        fail(BAD_ENVIRONMENT, "", "CNI_COMMAND is unknown: %.64s", name);
    int is_add = !strcmp(name, "ADD");
    if (is_add)
        find_engine();
    read_environment();
    int netns = open_netns(command), netns_error = errno;
    if (!is_netavark) {
        read_stdin(STDIN_DEADLINE_S);
        check_variables(command, netns, netns_error);
    }
    if (count > 0 && ends_with(arguments[0], "loopback"))
        return run_loopback(command, netns);
    int wait_s = is_netavark && is_add ? AGENT_START_S : 0;
    long long began_ms = now_ms();
    deadline_ms = began_ms + (wait_s + command->deadline_s) * 1000;
    const char *path = variable("WEAVEMESH_CNI_SOCKET", SOCKET_DEFAULT);
    snprintf(marker, sizeof marker, "%s.unanswered", path);
    int status = call_agent(path, netns, wait_s);
    if (is_add && !status)
        describe_later(path, netns);
    if (status >= 0)
        return status;
    if (is_netavark && now_ms() - began_ms >= AGENT_START_S * 1000)
        create_marker();
    if (command->code_if_down)
        fail(command->code_if_down, REMEDY, "no weavemesh agent at %s: %s", path, reason);
    if (!strcmp(name, "DEL"))
        end_published_ports(path);
    const char *folder = variable("WEAVEMESH_CNI_TOMBSTONES", DEFERRED_DELETES_DEFAULT);
    const char *problem = save_deferred_delete(folder);
    if (problem)
        fail(TRY_AGAIN_LATER, REMEDY, "no weavemesh agent at %s (%s), and the DEL cannot be saved in %s: %s", path,
             reason, folder, problem);
    dprintf(STDERR_FILENO, "weavemesh: no agent at %s (%s); the DEL is saved in %s\n", path, reason, folder);
    return 0;
}
