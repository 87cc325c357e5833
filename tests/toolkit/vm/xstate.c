/* A library to preload into User-Mode Linux, for processors with more register state than it supports.
 *
 * User-Mode Linux keeps the floating point state of a process in a buffer of fixed size, and restores it with
 * PTRACE_SETREGSET. On processors with AMX, the state has 11 KB. The host refuses a shorter one, and the guest panics
 * at its first process. This library copies the short state over the full one, and marks the other components unused.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <elf.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stdint.h>
#include <string.h>
#include <sys/ptrace.h>
#include <sys/types.h>
#include <sys/uio.h>

enum {
    FULL_BYTES = 1 << 16,      /* more than the state of any processor */
    XSTATE_BV_OFFSET = 512,    /* components in use: the first word of the XSAVE header */
    COMPONENTS_KNOWN = 0x3ff,  /* x87 to PKRU: those that fit into the buffer */
};

typedef long ptrace_call(enum __ptrace_request, ...);

long ptrace(enum __ptrace_request request, ...)
{
    static ptrace_call *next;
    static bool state_fits;
    static __thread unsigned char full[FULL_BYTES] __attribute__((aligned(64)));
    va_list arguments;
    va_start(arguments, request);
    pid_t pid = va_arg(arguments, pid_t);
    void *address = va_arg(arguments, void *), *content = va_arg(arguments, void *);
    va_end(arguments);

    if (!next)
        next = (ptrace_call *)dlsym(RTLD_NEXT, "ptrace");
    if (state_fits || request != PTRACE_SETREGSET || address != (void *)NT_X86_XSTATE)
        return next(request, pid, address, content);

    struct iovec *given = content, whole = {full, sizeof full};
    if (next(PTRACE_GETREGSET, pid, address, &whole) != 0)
        return next(request, pid, address, content);
    state_fits = whole.iov_len <= given->iov_len;
    if (state_fits)
        return next(request, pid, address, content);
    memcpy(full, given->iov_base, given->iov_len);
    uint64_t used;
    memcpy(&used, full + XSTATE_BV_OFFSET, sizeof used);
    used &= COMPONENTS_KNOWN;
    memcpy(full + XSTATE_BV_OFFSET, &used, sizeof used);
    return next(request, pid, address, &whole);
}
