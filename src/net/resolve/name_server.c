/* Calls res_query for name_server.rs. Rust cannot declare that function: its symbol is
 * __res_query before glibc 2.34, and only <resolv.h> knows which name applies. */

#include <netdb.h>
#include <netinet/in.h>
#include <resolv.h>
#include <stddef.h>

/* Returns 1 if the name has records of the type, 0 if DNS answers that it has none, and -1 if the
 * query fails. */
int tcpffee_has_records(const char *name, int type) {
    unsigned char answer[NS_PACKETSZ];
    if (res_query(name, ns_c_in, type, answer, sizeof answer) >= 0) {
        return 1;
    }
    return h_errno == HOST_NOT_FOUND || h_errno == NO_DATA ? 0 : -1;
}

/* Returns the search domain with this index, or NULL after the last one. */
const char *tcpffee_search_domain(int index) {
    return index >= 0 && index < MAXDNSRCH && res_init() == 0 ? _res.dnsrch[index] : NULL;
}
