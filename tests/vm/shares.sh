# Tests volumes with NFS and CIFS options against the kernel's NFS server and Samba, on the loopback device. Sourced by smoke.sh.
nfs_server() {
    mkdir -p /var/lib/nfs/v4recovery /run/rpcbind && touch /etc/exports /var/lib/nfs/etab /var/lib/nfs/rmtab &&
        modprobe nfsd && mount -t nfsd nfsd /proc/fs/nfsd &&
        /opt/shares/rpcbind > /tmp/nfs.log 2>&1 &&
        /opt/shares/exportfs -o rw,fsid=0,no_root_squash,no_subtree_check 127.0.0.0/8:/srv &&
        /opt/shares/rpc.mountd >> /tmp/nfs.log 2>&1 &&
        /opt/shares/rpc.nfsd --grace-time 10 --lease-time 10 2
}
smb_server() {
    mkdir -p /etc/samba /run/samba /var/lib/samba/private /var/cache/samba /var/log/samba &&
        printf '%s\n' '[global]' 'dos charset = ASCII' 'smb ports = 445' 'load printers = no' 'log file = /tmp/smb.log' \
            'interfaces = 127.0.0.1/8' '[share]' 'path = /srv/smb' 'read only = no' 'force user = root' > /etc/samba/smb.conf &&
        printf 'open-sesame\nopen-sesame\n' | /opt/shares/smbpasswd -s -a ada &&
        /opt/shares/smbd --daemon >> /tmp/smb.log 2>&1 &&
        within sh -c 'netstat -ltn | grep -q ":445 "'
}
share() { # NAME TYPE DEVICE OPTIONS FOLDER: a container's file reaches the server, and survives the volume
    shoal volume create -o "type=$2" -o "device=$3" -o "o=$4" "$1" &&
        shoal run --rm --network none -v "$1:/data" box:1 sh -c "echo $1 > /data/$1" &&
        shoal volume rm "$1" && seen "^$1\$" cat "/srv/$5/$1"
}
populated() { # TYPE DEVICE OPTIONS FOLDER: an empty share gets the image's files
    shoal run --rm --network none --mount "dst=/seed,volume-opt=type=$1,volume-opt=device=$2,\"volume-opt=o=$3\"" box:1 cat /seed/first &&
        seen '^seeded$' cat "/srv/$4/first"
}

since_boot "the shares begin"
mkdir -p /srv image/seed && mount -t tmpfs srv /srv && mkdir -p /srv/nfs /srv/empty /srv/smb/empty
echo seeded > image/seed/first && tar -C image -cf seeded.tar .
printf '127.0.0.1 localhost vm\n127.0.0.2 files.test\n' > /etc/hosts
printf 'tcp 6 TCP\nudp 17 UDP\n' > /etc/protocols
printf 'sunrpc 111/tcp portmapper rpcbind\nsunrpc 111/udp portmapper rpcbind\nnfs 2049/tcp\n' > /etc/services
printf 'ada:x:1000:0::/:/bin/false\n_rpc:x:100:100::/:/bin/false\nnobody:x:65534:65534::/:/bin/false\n' >> /etc/passwd
login="username=ada,password=open-sesame"
check "an NFS server runs" nfs_server
check "an SMB server runs" smb_server
check "a cluster comes up with util-linux's mount" env "PATH=/opt/shares:$PATH" shoal dev up --detach
check "an image with files is imported" shoal image import seeded.tar box:1
check "NFS 3 with an address" share three nfs :/srv/nfs addr=127.0.0.2,nolock,rw nfs
check "NFS 4 with a host name in addr" share four nfs :/nfs addr=files.test,nfsvers=4 nfs
check "NFS 4 with a host name in the device" share named nfs4 files.test:/nfs rw nfs
check "an empty NFS share is populated" populated nfs :/empty addr=files.test,nfsvers=4 empty
check "a missing export is reported" seen 'mounting :/absent .nfs.: .*(No such file|does not exist)' share absent nfs :/absent addr=files.test,nfsvers=4 nfs
check "an unknown server is reported" seen 'no address is known for server "absent.test"' share unknown nfs :/nfs addr=absent.test nfs
check "CIFS with a host name in the device" share device cifs //files.test/share "$login" smb
check "CIFS with a host name in addr" share addr cifs //files.test/share "addr=files.test,$login" smb
check "an empty CIFS share is populated" populated cifs //files.test/share/empty "$login" smb/empty
check "a wrong password is reported" seen 'mounting //files.test/share .cifs.: the server denied access' share wrong cifs //files.test/share username=ada,password=wrong smb
check "no share stays mounted" within sh -c '! grep _data /proc/mounts'
check "that cluster goes down" shoal dev down --purge
check "the servers keep their files" cat /srv/nfs/three /srv/empty/first /srv/smb/device
[ $failed = 0 ] || { cat /tmp/nfs.log /tmp/smb.log; dmesg | tail -n 30; }
/opt/shares/rpc.nfsd 0
kill "$(cat /run/samba/smbd.pid)"
since_boot "the shares are over"
