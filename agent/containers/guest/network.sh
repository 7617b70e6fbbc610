# The NICs and the files that describe the network; part of init.

configure_network() {
    hostname "$hostname"
    ip link set lo up
    rm -f /new/etc/hostname /new/etc/hosts /new/etc/resolv.conf
    echo "$hostname" >/new/etc/hostname
    printf '127.0.0.1 localhost\n::1 localhost\n127.0.1.1 %s\n' "$hostname" >/new/etc/hosts
    while read -r server; do echo "nameserver $server"; done </settings/dns >/new/etc/resolv.conf
    while read -r mac mtu address gateway <&3; do
        for nic in $(ls /sys/class/net); do
            read -r found <"/sys/class/net/$nic/address"
            [ "$found" != "$mac" ] || configure_nic
        done
    done 3</settings/nic
}

configure_nic() {
    [ "$mtu" = - ] || ip link set "$nic" mtu "$mtu"
    # The control plane gives an address to one VM only, and a tentative one cannot be bound.
    echo 0 >"/proc/sys/net/ipv6/conf/$nic/accept_dad"
    ip link set "$nic" up
    if [ "$address" = - ]; then
        # It waits up to six seconds for a lease, and then keeps running to get or renew one.
        udhcpc -b -t 3 -T 2 -A 5 -i "$nic" -s /lease -O mtu -x "hostname:$hostname" >/dev/null 2>&1
    else
        ip address add "$address" dev "$nic"
        # Switches and neighbours may remember the address elsewhere, such as before a restore.
        case $address in *:*) ;; *) arping -q -U -c 2 -I "$nic" "${address%/*}" & ;; esac
        [ "$gateway" = - ] || ip route add default via "$gateway" dev "$nic" 2>/dev/null
    fi
}
