/* A PKCS#11 module in front of a real one. It counts logins, and fails while a file in $FAULTS says so. */
#include <dlfcn.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

typedef unsigned long number;
typedef number (*function)(number, number, number, number, number);
/* CK_FUNCTION_LIST and the places in it: PKCS#11 2.40, pkcs11f.h. */
typedef struct { unsigned char version[2]; function call[68]; } list;
enum { GET_TOKEN_INFO = 6, LOGIN = 18, SIGN = 43 };
enum { DEVICE_REMOVED = 0x32, FLAGS_AT = 96, FINAL_TRY = 0x20000, LOCKED = 0x40000 };

static list *real, own;

static char *path(const char *name) {
    static char text[4096];
    snprintf(text, sizeof text, "%s/%s", getenv("FAULTS"), name);
    return text;
}

static int is_set(const char *name) { return access(path(name), F_OK) == 0; }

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
    return real->call[SIGN](a, b, c, d, e);
}

number C_GetFunctionList(list **result) {
    ((number (*)(list **))dlsym(dlopen(REAL_MODULE, RTLD_NOW), "C_GetFunctionList"))(&real);
    own = *real;
    own.call[GET_TOKEN_INFO] = token_info;
    own.call[LOGIN] = login;
    own.call[SIGN] = sign;
    *result = &own;
    return 0;
}
