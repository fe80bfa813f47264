/* A test handler that records its execution. It appends `start` and `end` lines with its fencing
 * token to the file named by EFFECTS, and a `live` line every 100 ms in between.
 *
 * Its payload is the milliseconds to work, optionally followed by the number of attempts that fail. */

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

static const long long SIGN_OF_LIFE_NS = 100000000;

static void fail(const char *what) {
    fprintf(stderr, "dtask-effect: cannot use %s\n", what);
    exit(101);
}

static const char *variable(const char *name) {
    const char *value = getenv(name);
    if (!value) fail(name);
    return value;
}

static long long now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000000LL + now.tv_nsec;
}

/* Appends `what token task run attempt nanoseconds` with a single write. */
static void mark(int effects, const char *what) {
    char line[4096];
    int length = snprintf(line, sizeof line, "%s %s %s %s %s %lld\n", what,
                          variable("DTASK_TASK_FENCING_TOKEN"), variable("DTASK_TASK_ID"),
                          variable("DTASK_TASK_RUN"), variable("DTASK_TASK_ATTEMPT"), now_ns());
    if (length >= (int)sizeof line || write(effects, line, length) != length) fail("EFFECTS");
}

int main(void) {
    long long work_ms = 0, failing = 0;
    if (scanf("%lld %lld", &work_ms, &failing) == EOF && ferror(stdin)) fail("the payload");
    while (getchar() != EOF) {}

    int effects = open(variable("EFFECTS"), O_WRONLY | O_CREAT | O_APPEND, 0666);
    mark(effects, "start");
    long long end = now_ns() + work_ms * 1000000;
    for (long long left; (left = end - now_ns()) > 0;) {
        struct timespec pause = {.tv_nsec = left > SIGN_OF_LIFE_NS ? SIGN_OF_LIFE_NS : left};
        nanosleep(&pause, NULL);
        if (left > SIGN_OF_LIFE_NS) mark(effects, "live");
    }
    mark(effects, "end");

    if (atoll(variable("DTASK_TASK_ATTEMPT")) <= failing) return 1;
    printf("{\"worked_ms\":%lld}\n", work_ms);
    return 0;
}
