// The program of the sandboxes in memory tests.
//
//   workload hold     is the main process, which holds the memory
//   workload grow N   makes it write N more MiB; half of each page is compressible, and has $MARKER
//   workload read     makes it check every page, and prints the seconds that this took
//   workload spin     uses a fifth of a CPU
//   workload echo     copies its input to its output
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <time.h>
#include <unistd.h>

enum { PAGE_WORDS = 512, MIB_PAGES = 256 };
static const struct sockaddr_un ADDRESS = {AF_UNIX, "\0workload"};

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static int hold(int listener) {
    int flags = MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE;
    uint64_t (*pages)[PAGE_WORDS] = mmap(NULL, 8UL << 30, PROT_READ | PROT_WRITE, flags, -1, 0);
    uint64_t count = 0, random = 1;
    const char *marker = getenv("MARKER");
    if (pages == MAP_FAILED || bind(listener, (void *)&ADDRESS, sizeof ADDRESS) || listen(listener, 8)) return 1;
    for (;;) {
        int client = accept(listener, NULL, NULL), mib;
        if (read(client, &mib, sizeof mib) != sizeof mib) return 1;
        double start = now();
        for (uint64_t page = 0; mib == 0 && page < count; page++)
            if (pages[page][0] != page) return 2;
        // A process that was restarted instead of restored has no pages.
        if (mib == 0 && count == 0) return 3;
        for (uint64_t end = count + mib * MIB_PAGES; count < end; count++) {
            pages[count][0] = count;
            if (marker) strcpy((char *)&pages[count][PAGE_WORDS / 2], marker);
            for (int word = 1; word < PAGE_WORDS / 2; word++)
                pages[count][word] = random = random * 6364136223846793005 + 1442695040888963407;
        }
        double seconds = now() - start;
        send(client, &seconds, sizeof seconds, MSG_NOSIGNAL);
        close(client);
    }
}

int main(int argc, char **argv) {
    int stream = socket(AF_UNIX, SOCK_STREAM, 0), mib = argc > 2 ? atoi(argv[2]) : 0;
    double seconds;
    if (argc > 1 && !strcmp(argv[1], "hold")) return hold(stream);
    for (char byte; argc > 1 && !strcmp(argv[1], "echo");)
        if (read(0, &byte, 1) != 1 || write(1, &byte, 1) != 1) return 0;
    while (argc > 1 && !strcmp(argv[1], "spin")) {
        for (clock_t end = clock() + CLOCKS_PER_SEC / 50; clock() < end;) {}
        usleep(80000);
    }
    while (connect(stream, (void *)&ADDRESS, sizeof ADDRESS)) usleep(10000);
    if (write(stream, &mib, sizeof mib) != sizeof mib || read(stream, &seconds, sizeof seconds) != sizeof seconds) return 1;
    printf("%f\n", seconds);
}
