// Keeps a statically linked program from loading the NSS modules of its host.
//
// A static glibc still obeys /etc/nsswitch.conf, and loads modules such as libnss_systemd.so. They
// are made for the host's shared glibc, and crash the program. This file names the services for all
// lookups of users, groups and hosts before `main` runs, and only those that glibc has built in.

#include <nss.h>
#include <stdlib.h>

#if !__GLIBC_PREREQ(2, 34)
#error "before glibc 2.34, `files` and `dns` are modules too"
#endif

__attribute__((constructor)) static void use_builtin_services(void) {
    if (__nss_configure_lookup("passwd", "files") || __nss_configure_lookup("group", "files") ||
        __nss_configure_lookup("initgroups", "files") ||
        __nss_configure_lookup("hosts", "files dns")) {
        abort();
    }
}
