/* For LD_PRELOAD. It starts a program that will load a PKCS#11 module anew through the script $ENTER. */
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

__attribute__((constructor)) static void enter(int count, char **words) {
    if (!strstr(words[0], "pkcs11-tool") && !strstr(words[count - 1], "providers.pkcs11.module")) return;
    char *command[count + 2];
    command[0] = getenv("ENTER");
    memcpy(command + 1, words, (count + 1) * sizeof *words);
    unsetenv("LD_PRELOAD");
    execv(command[0], command);
    abort();
}
