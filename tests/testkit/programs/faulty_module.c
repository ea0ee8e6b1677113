/* A PKCS#11 module in front of a real one. It counts logins, and fails while a file in $FAULTS says so:
 *
 * crash, crash-in-login, hang, removed, session-ends (once), final-try, locked
 * no-keys      it makes no key, and prints the text of that file
 * no-destroy   it destroys no object
 * exports      a new key may leave the token, whatever its template says
 * only-48      it signs only digests of 48 bytes, like a P-384 key in Google's module
 * serial       all its processes do one thing at a time, and a signature takes 170 ms, like a card
 * slow-key     a new key takes until that file is removed; the file making-key shows the start
 */
#include <dlfcn.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <unistd.h>

typedef unsigned long number;
typedef number (*function)(number, number, number, number, number);
/* CK_FUNCTION_LIST and the places in it: PKCS#11 2.40, pkcs11f.h. */
typedef struct { unsigned char version[2]; function call[68]; } list;
enum { GET_TOKEN_INFO = 6, LOGIN = 18, DESTROY = 22, SIGN = 43, GENERATE_KEY_PAIR = 59 };
enum { GENERAL_ERROR = 5, DATA_LEN_RANGE = 0x21, EXTRACTABLE = 0x162 };
typedef struct { number type; char *value; number length; } attribute;
enum { DEVICE_REMOVED = 0x32, FLAGS_AT = 96, FINAL_TRY = 0x20000, LOCKED = 0x40000 };

static list *real, own;

static char *path(const char *name) {
    static char text[4096];
    snprintf(text, sizeof text, "%s/%s", getenv("FAULTS"), name);
    return text;
}

static int is_set(const char *name) { return access(path(name), F_OK) == 0; }

static int take_device(void) {
    if (!is_set("serial")) return -1;
    int next = open(path("../tokens"), O_RDONLY), device = open(path(".."), O_RDONLY);
    flock(next, LOCK_EX); /* so that no process takes the device twice in a row while another one waits */
    flock(device, LOCK_EX);
    close(next);
    return device;
}

static number token_info(number slot, number info, number c, number d, number e) {
    number result = real->call[GET_TOKEN_INFO](slot, info, c, d, e);
    if (is_set("final-try")) *(number *)(info + FLAGS_AT) |= FINAL_TRY;
    if (is_set("locked")) *(number *)(info + FLAGS_AT) |= LOCKED;
    return result;
}

static number login(number a, number b, number c, number d, number e) {
    FILE *count = fopen(path("logins"), "a");
    fputc('.', count);
    fclose(count);
    puts("the module talks");
    fflush(stdout);
    number result = real->call[LOGIN](a, b, c, d, e);
    if (is_set("crash-in-login")) raise(SIGSEGV);
    return result;
}

static number sign(number a, number b, number c, number d, number e) {
    if (is_set("crash")) raise(SIGSEGV);
    while (is_set("hang")) usleep(10000);
    if (is_set("removed") || unlink(path("session-ends")) == 0) return DEVICE_REMOVED;
    if (is_set("only-48") && c != 48) {
        char ignored[200];
        number length = sizeof ignored;
        real->call[SIGN](a, b, c, (number)ignored, (number)&length); /* an error ends the operation */
        return DATA_LEN_RANGE;
    }
    int device = take_device();
    if (device >= 0 && d) usleep(170000);
    number result = real->call[SIGN](a, b, c, d, e);
    close(device);
    return result;
}

static number destroy(number a, number b, number c, number d, number e) {
    return is_set("no-destroy") ? GENERAL_ERROR : real->call[DESTROY](a, b, c, d, e);
}

static number generate(number a, number b, number c, number d, attribute *private, number count, number g, number h) {
    FILE *reason = fopen(path("no-keys"), "r");
    if (reason) {
        for (int letter; (letter = fgetc(reason)) != EOF;) fputc(letter, stderr);
        return GENERAL_ERROR;
    }
    for (number at = 0; at < count; at++)
        if (private[at].type == EXTRACTABLE && is_set("exports")) *private[at].value = 1;
    int device = take_device();
    close(creat(path("making-key"), 0600));
    while (is_set("slow-key")) usleep(10000);
    number result = ((typeof(&generate))real->call[GENERATE_KEY_PAIR])(a, b, c, d, private, count, g, h);
    close(device);
    return result;
}

number C_GetFunctionList(list **result) {
    ((number (*)(list **))dlsym(dlopen(REAL_MODULE, RTLD_NOW), "C_GetFunctionList"))(&real);
    own = *real;
    own.call[GET_TOKEN_INFO] = token_info;
    own.call[LOGIN] = login;
    own.call[SIGN] = sign;
    own.call[DESTROY] = destroy;
    own.call[GENERATE_KEY_PAIR] = (function)generate;
    *result = &own;
    return 0;
}
