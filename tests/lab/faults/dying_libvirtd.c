/* Preloaded into libvirtd. /run/die-after has the text of QMP commands, one a line. Once it has sent
 * them to QEMU in this order, it is killed. The line "definition" is the saving of one instead. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <signal.h>
#include <string.h>
#include <unistd.h>

static int done;

static void notice(const void *data, size_t size) {
    char plan[256];
    int file = open("/run/die-after", O_RDONLY | O_CLOEXEC);
    if (file < 0) return;
    ssize_t length = read(file, plan, sizeof plan);
    close(file);
    char *end = length > done ? memchr(plan + done, '\n', length - done) : NULL;
    if (!end || !memmem(data, size, plan + done, end - plan - done)) return;
    done = end + 1 - plan;
    if (done < length) return;
    unlink("/run/die-after");
    kill(getpid(), SIGKILL);
}

ssize_t write(int descriptor, const void *data, size_t size) {
    static ssize_t (*real)(int, const void *, size_t);
    if (!real) real = dlsym(RTLD_NEXT, "write");
    ssize_t written = real(descriptor, data, size);
    if (written > 10 && !memcmp(data, "{\"execute\"", 10)) notice(data, size);
    return written;
}

int rename(const char *from, const char *to) {
    int (*real)(const char *, const char *) = dlsym(RTLD_NEXT, "rename");
    if (!strncmp(to, "/etc/libvirt/qemu/", 18)) notice("definition", 10);
    return real(from, to);
}
