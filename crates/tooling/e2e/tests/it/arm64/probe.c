// The only program of the test image. The C library's headers supply the system call numbers, so they are independent
// of the agent's table.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <sched.h>
#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/utsname.h>
#include <unistd.h>

#define PORT 8080
#define CALL(name) {#name, SYS_##name, -1}

// The arguments are invalid, so a call that the filter allows has no effect.
static const struct {
    const char *name;
    long number, first_argument;
} CALLS[] = {
    CALL(mount), CALL(umount2), CALL(pivot_root), CALL(setns), CALL(unshare), CALL(quotactl), CALL(name_to_handle_at),
    CALL(lookup_dcookie), CALL(fanotify_init), CALL(bpf), CALL(fsopen), CALL(fsconfig), CALL(fsmount), CALL(fspick),
    CALL(open_tree), CALL(move_mount), CALL(mount_setattr), CALL(sethostname), CALL(setdomainname),
    CALL(perf_event_open), CALL(quotactl_fd), CALL(open_by_handle_at), CALL(init_module), CALL(finit_module),
    CALL(delete_module), CALL(reboot), CALL(kexec_load), CALL(kexec_file_load), CALL(settimeofday),
    CALL(clock_settime), CALL(clock_adjtime), CALL(acct), CALL(syslog), CALL(mbind), CALL(set_mempolicy),
    CALL(get_mempolicy), CALL(migrate_pages), CALL(move_pages), CALL(pidfd_getfd), CALL(kcmp), CALL(swapon),
    CALL(swapoff), CALL(add_key), CALL(request_key), CALL(keyctl), CALL(userfaultfd), CALL(nfsservctl),
    CALL(io_uring_setup), CALL(io_uring_enter), CALL(io_uring_register), CALL(clone3), CALL(openat), CALL(mkdirat),
    {"clone", SYS_clone, CLONE_NEWUSER | CLONE_FS},
};

// Prints each call that fails with another error than EPERM.
static int try_calls(void) {
    for (size_t index = 0; index < sizeof CALLS / sizeof *CALLS; index++) {
        errno = 0;
        syscall(CALLS[index].number, CALLS[index].first_argument, -1L, -1L, -1L, -1L, -1L);
        if (errno != EPERM) printf("%s=%s\n", CALLS[index].name, strerrorname_np(errno));
    }
    return 0;
}

// Sends the machine's name to each client.
static int serve(const char *machine) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(PORT)};
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    if (bind(listener, (struct sockaddr *)&address, sizeof address) || listen(listener, 8)) return 1;
    for (;;) {
        int client = accept(listener, NULL, NULL);
        dprintf(client, "%s\n", machine);
        close(client);
    }
}

static int print_stream(FILE *stream) {
    for (int byte; (byte = fgetc(stream)) != EOF;) putchar(byte);
    return ferror(stream);
}

static int fetch(const char *ip) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(PORT), .sin_addr = {inet_addr(ip)}};
    int server = socket(AF_INET, SOCK_STREAM, 0);
    return connect(server, (struct sockaddr *)&address, sizeof address) || print_stream(fdopen(server, "r"));
}

// Appends the machine's name to a file, and prints the file.
static int append(const char *path, const char *machine) {
    FILE *file = fopen(path, "a+");
    if (!file || fprintf(file, "%s\n", machine) < 0 || fflush(file) || fsync(fileno(file))) return 1;
    rewind(file);
    return print_stream(file);
}

int main(int count, char **arguments) {
    struct utsname system;
    uname(&system);
    if (count == 2 && !strcmp(arguments[1], "syscalls")) return try_calls();
    if (count == 2 && !strcmp(arguments[1], "serve")) return serve(system.machine);
    if (count == 2 && !strcmp(arguments[1], "pause")) return pause();
    if (count == 3 && !strcmp(arguments[1], "fetch")) return fetch(arguments[2]);
    if (count == 3 && !strcmp(arguments[1], "append")) return append(arguments[2], system.machine);
    if (count == 3 && !strcmp(arguments[1], "print")) return print_stream(fopen(arguments[2], "r"));
    return 2;
}
