/* The program of a soak guest: it writes numbered blocks, reads them again, and probes other guests.
 *
 * It prints these lines, with hexadecimal boot IDs. Each ends in a full stop, so that half a line
 * is never taken for a whole one:
 *
 *     wrote BOOT N PARENT M .   block N is flushed; this boot found block M of boot PARENT last
 *     read BOOT .               a scan, during which nothing is written, has advanced
 *     lost BOOT COUNT .         the disk lacks blocks; the program ends
 *     failed BOOT ERRNO .       a read or a write has failed; the program ends
 *     heard PORT .              a datagram of another guest has arrived
 *
 * It is in C because a shell would start a process for each block: that costs an emulated guest
 * 30 ms, and changes enough memory for QEMU to spoil the guest as it migrates.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>
#include <time.h>
#include <unistd.h>

/* Successive blocks go to different clusters of the disk's file, so that the next write does not
 * hide a lost one. The disk keeps the last SLOTS blocks: those of more than two hours. */
enum { CLUSTERS = 256, PER_CLUSTER = 64, SLOTS = CLUSTERS * PER_CLUSTER };
enum { FIRST_BYTE = 1 << 20, CLUSTER_BYTES = 1 << 16 };
enum { WRITE_PERIOD_US = 500000, WRITES_PER_SCAN = 60, READS_PER_LINE = 32 };
/* The overlay network is 10.0.0.0/27. */
enum { SUBNET = 0x0a000000, HOSTS = 30, FIRST_PORT = 7000, PORTS = 3 };

struct link {
    uint32_t number, writer, previous_writer;
};
struct block {
    struct link link;
    uint32_t filling[124], checksum;
};

static struct block blocks[PER_CLUSTER] __attribute__((aligned(4096)));
static uint32_t boot;
static int disk;

static void end(const char *word, int value) {
    dprintf(1, "%s %x %d .\n", word, boot, value);
    exit(1);
}

/* A kernel that powers off stops its disks first. That is no failure, and on a busy machine it
 * has taken over 10 s. */
static void fail(int error) {
    sleep(40);
    end("failed", error);
}

static uint32_t checksum(const struct block *block) {
    const uint32_t *words = (const uint32_t *)block;
    uint32_t sum = 2166136261u;
    for (int i = 0; i < 127; i++) sum = (sum ^ words[i]) * 16777619u;
    return sum;
}

/* Returns the last block, if all earlier ones are there and belong to the same history. */
static struct link scan(void) {
    static struct link found[SLOTS];
    struct link last = {0};
    memset(found, 0, sizeof found);
    for (int cluster = 0; cluster < CLUSTERS; cluster++) {
        off_t offset = FIRST_BYTE + (off_t)cluster * CLUSTER_BYTES;
        if (pread(disk, blocks, sizeof blocks, offset) != sizeof blocks) fail(errno);
        if (cluster % READS_PER_LINE == READS_PER_LINE - 1) dprintf(1, "read %x .\n", boot);
        for (int i = 0; i < PER_CLUSTER; i++) {
            if (!blocks[i].link.number || blocks[i].checksum != checksum(&blocks[i])) continue;
            found[i * CLUSTERS + cluster] = blocks[i].link;
            if (blocks[i].link.number > last.number) last = blocks[i].link;
        }
    }
    int lost = 0;
    for (uint32_t n = last.number; n > 1 && last.number - n < SLOTS - 1; n--) {
        struct link later = found[n % SLOTS], earlier = found[(n - 1) % SLOTS];
        lost += earlier.number != n - 1 ||
                (later.number == n && later.previous_writer != earlier.writer);
    }
    if (lost) end("lost", lost);
    return last;
}

static void write_block(struct link link) {
    uint32_t slot = link.number % SLOTS;
    off_t offset = FIRST_BYTE + (off_t)(slot % CLUSTERS) * CLUSTER_BYTES + slot / CLUSTERS * 512;
    blocks->link = link;
    for (int i = 0; i < 124; i++) blocks->filling[i] = (link.number + i) * link.writer;
    blocks->checksum = checksum(blocks);
    if (pwrite(disk, blocks, 512, offset) != 512 || fdatasync(disk)) fail(errno);
}

static void keep_writing(void) {
    while ((disk = open("/dev/vda", O_RDWR | O_DIRECT)) < 0) usleep(200000);
    struct link parent = scan(), last = parent;
    for (;;) {
        last = (struct link){last.number + 1, boot, last.writer};
        write_block(last);
        dprintf(1, "wrote %x %u %x %u .\n", boot, last.number, parent.writer, parent.number);
        if (last.number % WRITES_PER_SCAN == 0) {
            struct link read = scan();
            if (read.number != last.number) end("lost", last.number - read.number);
        }
        usleep(WRITE_PERIOD_US);
    }
}

static struct sockaddr_in address(uint32_t host, int port) {
    return (struct sockaddr_in){AF_INET, htons(port), {htonl(host)}};
}

/* Each probe has a new source port, so that no tracked connection lets it pass a firewall. */
static void probe(void) {
    int sender = socket(AF_INET, SOCK_DGRAM | SOCK_NONBLOCK, 0);
    uint32_t host = SUBNET + 1 + rand() % HOSTS;
    for (int i = 0; i < PORTS; i++) {
        struct sockaddr_in to = address(host, FIRST_PORT + i);
        sendto(sender, &boot, sizeof boot, 0, (struct sockaddr *)&to, sizeof to);
    }
    close(sender);
}

static void keep_talking(void) {
    struct pollfd ports[PORTS];
    for (int i = 0; i < PORTS; i++) {
        struct sockaddr_in own = address(INADDR_ANY, FIRST_PORT + i);
        ports[i] = (struct pollfd){socket(AF_INET, SOCK_DGRAM, 0), POLLIN};
        if (bind(ports[i].fd, (struct sockaddr *)&own, sizeof own)) fail(errno);
    }
    for (time_t probed = 0;; poll(ports, PORTS, 1000)) {
        if (time(0) != probed) probed = time(0), probe();
        for (int i = 0; i < PORTS; i++) {
            uint32_t sender;
            if (recv(ports[i].fd, &sender, sizeof sender, MSG_DONTWAIT) > 0 && sender != boot)
                dprintf(1, "heard %d .\n", FIRST_PORT + i);
        }
    }
}

int main(void) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (getrandom(&boot, sizeof boot, GRND_INSECURE) < 0) fail(errno);
    boot = (boot ^ now.tv_nsec) | 1;
    srand(boot);
    if (fork()) keep_writing();
    keep_talking();
}
