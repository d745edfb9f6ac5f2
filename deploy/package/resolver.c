/* Linked into the static binary only. Static glibc loads the NSS modules that /etc/nsswitch.conf
 * names (myhostname, resolve, mdns), and those of another glibc version can crash it. So use
 * only the two sources that are built in. */
#include <nss.h>

__attribute__((constructor)) static void use_built_in_sources(void) {
    __nss_configure_lookup("hosts", "files dns");
}
