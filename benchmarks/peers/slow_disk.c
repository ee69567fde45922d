/* Preloaded into a PostgreSQL server, this makes each flush of its log take DELAY_US longer, as on a network disk. */
#include <errno.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int fdatasync(int descriptor) {
    struct timespec remaining = {DELAY_US / 1000000, DELAY_US % 1000000 * 1000};
    while (nanosleep(&remaining, &remaining) == -1 && errno == EINTR) {
    }
    return syscall(SYS_fdatasync, descriptor);
}
