// Preloaded into a command, resolves ADDRESS.test to ADDRESS after $LOOKUP_SECONDS, and no other
// name. No query leaves the process.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

int getaddrinfo(const char *name, const char *port, const struct addrinfo *hints,
                struct addrinfo **found) {
    const char *suffix = strstr(name, ".test");
    if (!suffix) return EAI_NONAME;
    sleep(atoi(getenv("LOOKUP_SECONDS")));
    struct addrinfo numeric = *hints;
    numeric.ai_flags |= AI_NUMERICHOST;
    typeof(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
    return real(strndupa(name, suffix - name), port, &numeric, found);
}
