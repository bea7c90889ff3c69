#!/bin/bash
# Stands in for a build of tcpffee whose cost is known: a chain of bare relays.
# It is started through a link whose name is the number of relays, beside a link to tcpffee-bench.
set -eu
setting() { sed -n "s/^$1 = [^\"]*\"\(.*\)\".*/\1/p" "$TCPFFEE_CONFIG_PATH" | head -1; }
front=$(setting bind_addr) ports=$(setting ports) next=$(setting portmap)
relay() {
    exec setpriv --pdeathsig KILL "${0%/*}/tcpffee-bench" bare --to "$next" \
        --listen "$(seq -s , -f "$1:%g" "${ports%-*}" "${ports#*-}")"
}
for ((nth = 1; nth < ${0##*/}; nth++)); do
    address=${front/.0./.$((200 + nth)).}
    relay "$address" &
    until (: <"/dev/tcp/$address/${ports#*-}") 2>/dev/null; do sleep 0.01; done
    next=$address
done
relay "$front"
