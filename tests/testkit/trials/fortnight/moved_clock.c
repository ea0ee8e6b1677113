// Preloaded into a program, this adds the seconds in the file MOVED_CLOCK to its wall clock, and follows that file.
// With MOVED_CLOCK_STEADY, the monotonic clock moves as well, so the program sees time pass instead of a jump.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <elf.h>
#include <fcntl.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#define NEXT(name) ({ static __typeof__(name) *next; next ? next : (next = dlsym(RTLD_NEXT, #name)); })

static const volatile int64_t *seconds;
static int is_steady;

static int64_t ahead(clockid_t clock) {
    int is_wall = clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE;
    return seconds && (is_wall || (is_steady && clock == CLOCK_MONOTONIC)) ? *seconds : 0;
}

static int moved(clockid_t clock, struct timespec *now) {
    int result = syscall(SYS_clock_gettime, clock, now);
    if (result == 0) now->tv_sec += ahead(clock);
    return result;
}

int clock_gettime(clockid_t clock, struct timespec *now) { return moved(clock, now); }

int gettimeofday(struct timeval *result, void *zone) {
    struct timespec now;
    moved(CLOCK_REALTIME, &now);
    *result = (struct timeval){now.tv_sec, now.tv_nsec / 1000};
    return 0;
}

time_t time(time_t *result) {
    struct timespec now;
    moved(CLOCK_REALTIME, &now);
    return result ? (*result = now.tv_sec) : now.tv_sec;
}

// The kernel compares deadlines with its own clocks. These four calls are the ones that Python uses.
static struct timespec for_kernel(clockid_t clock, const struct timespec *deadline) {
    int64_t real = deadline->tv_sec - ahead(clock);
    return (struct timespec){real < 0 ? 0 : real, deadline->tv_nsec};
}

int sem_clockwait(sem_t *semaphore, clockid_t clock, const struct timespec *deadline) {
    struct timespec real = for_kernel(clock, deadline);
    return NEXT(sem_clockwait)(semaphore, clock, &real);
}

int sem_timedwait(sem_t *semaphore, const struct timespec *deadline) {  // of a Python built for a glibc before 2.30
    struct timespec real = for_kernel(CLOCK_REALTIME, deadline);
    return NEXT(sem_timedwait)(semaphore, &real);
}

int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *deadline) {
    struct timespec real = for_kernel(deadline->tv_sec > 1000000000 ? CLOCK_REALTIME : CLOCK_MONOTONIC, deadline);
    return NEXT(pthread_cond_timedwait)(condition, mutex, &real);
}

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *until, struct timespec *left) {
    struct timespec real = flags & TIMER_ABSTIME ? for_kernel(clock, until) : *until;
    return NEXT(clock_nanosleep)(clock, flags, &real, left);
}

// Go does not ask the C library: it looks clock_gettime up in the vDSO. In this copy, that symbol leads to moved().
static Elf64_Addr vdso_for_go(const Elf64_Ehdr *vdso) {
    size_t size = vdso->e_shoff + vdso->e_shnum * sizeof(Elf64_Shdr);
    char *copy = memcpy(mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0), vdso, size);
    Elf64_Shdr *sections = (Elf64_Shdr *)(copy + vdso->e_shoff), *table = sections;
    while (table->sh_type != SHT_DYNSYM) table++;
    Elf64_Sym *symbols = (Elf64_Sym *)(copy + table->sh_offset);
    for (Elf64_Sym *each = symbols; each < symbols + table->sh_size / sizeof *each; each++) {
        int is_clock = strstr(copy + sections[table->sh_link].sh_offset + each->st_name, "clock_gettime") != NULL;
        each->st_value = (is_clock ? (Elf64_Addr)moved : (Elf64_Addr)vdso + each->st_value) - (Elf64_Addr)copy;
    }
    return (Elf64_Addr)copy;
}

__attribute__((constructor)) static void start(int count, char **arguments) {
    int file = open(getenv("MOVED_CLOCK"), O_RDONLY);
    if ((seconds = mmap(NULL, sizeof *seconds, PROT_READ, MAP_SHARED, file, 0)) == MAP_FAILED) abort();
    close(file);
    is_steady = getenv("MOVED_CLOCK_STEADY") != NULL;
    char **end = arguments + count + 1;
    while (*end) end++;  // the auxiliary vector follows the environment
    for (Elf64_auxv_t *each = (Elf64_auxv_t *)(end + 1); each->a_type != AT_NULL; each++)
        if (each->a_type == AT_SYSINFO_EHDR) each->a_un.a_val = vdso_for_go((Elf64_Ehdr *)each->a_un.a_val);
}
