# Installs the release in the folder $1, `staged` or `previous`, and restarts the daemon unless it runs that release.
# With $2, the cluster's entry format, the running release is kept as `previous`. Each step can be repeated.
trap '' HUP PIPE
cd /var/cache/shoal
if is_installed "$1" && [ ! -e installing ]; then exit 0; fi
if [ -n "${2:-}" ] && [ ! -e installing ]; then
    rm -rf previous
    mkdir previous
    cp --parents -r /usr/bin/shoal /usr/bin/shoald /usr/libexec/shoal /usr/lib/systemd/system/shoald.service previous
    if [ -e current.deb ] && sha256sum -c current.sum >/dev/null 2>&1; then cp current.deb previous/package.deb; fi
    echo "$2" >previous/format
fi
touch installing
before=$(cat /run/shoal/shoald.pid 2>/dev/null || true)
rm -f current.deb
if [ -e "$1/package.deb" ]; then
    patiently dpkg -i "$1/package.deb"
    ln "$1/package.deb" current.deb
    sha256sum /usr/bin/shoald >current.sum
else
    cp -r --remove-destination "$1/usr" /
    if [ -d /etc/needrestart/conf.d ] && [ -e "$1/usr/share/shoal/needrestart.conf" ]; then
        cp "$1/usr/share/shoal/needrestart.conf" /etc/needrestart/conf.d/shoal.conf
    fi
    groupadd --system --force shoal
    systemctl daemon-reload
fi
sync -f /usr/bin/shoald
systemctl --quiet enable shoald
# A package may have restarted it.
[ "$before" != "$(cat /run/shoal/shoald.pid 2>/dev/null)" ] && is_installed "$1" || systemctl restart shoald
is_installed "$1" || {
    echo "The service shoald does not run /usr/bin/shoald. Remove the other installation." >&2
    exit 1
}
rm installing
