/* Preloaded into a node of one site. Sends its connections to the other site, which is at
 * 127.0.0.OTHER_SITE, through the relays at 127.0.1.OTHER_SITE. */
#define _GNU_SOURCE
#include <netinet/in.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

int connect(int socket, __CONST_SOCKADDR_ARG target, socklen_t len) {
    const struct sockaddr_in *address = target.__sockaddr_in__;
    in_addr_t other_site = 0x7f000000 + atoi(getenv("OTHER_SITE"));
    if (address->sin_family != AF_INET || ntohl(address->sin_addr.s_addr) != other_site) {
        return syscall(SYS_connect, socket, address, len);
    }
    struct sockaddr_in relay = *address;
    relay.sin_addr.s_addr = htonl(other_site + 0x100);
    return syscall(SYS_connect, socket, &relay, sizeof relay);
}
