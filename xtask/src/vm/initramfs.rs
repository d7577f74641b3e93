//! Builds the emulated machine's only file system from Shoal's programs, Debian's packages and `tests/vm`.

use super::find_by_prefix;
use crate::{
    build::PROGRAMS,
    command::{root, run as run_command},
    sysroot::Sysroot,
};
use anyhow::{Context, Result};
use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Command,
};

/// The directory in the machine that mirrors part of this repository's layout.
const REPOSITORY: &str = "opt/shoal";

/// Programs copied from Debian, as (source, path in the machine). busybox is not enough: the demo needs the
/// full tools, such as an `ip` that can link namespaces, and the daemon needs `apparmor_parser` and `mount`.
/// There is no `mount.nfs` or `mount.cifs`, since nodes must not need them.
const DEBIAN_PROGRAMS: [(&str, &str); 14] = [
    ("bin/busybox", "bin/busybox"),
    ("sbin/apparmor_parser", "bin/apparmor_parser"),
    ("bin/bash", "opt/demo/bash"),
    ("bin/ip", "opt/demo/ip"),
    ("bin/pgrep", "opt/demo/pgrep"),
    ("bin/ps", "opt/demo/ps"),
    ("bin/timeout", "opt/demo/timeout"),
    ("bin/mount", "opt/shares/mount"),
    ("sbin/rpcbind", "opt/shares/rpcbind"),
    ("sbin/exportfs", "opt/shares/exportfs"),
    ("sbin/rpc.mountd", "opt/shares/rpc.mountd"),
    ("sbin/rpc.nfsd", "opt/shares/rpc.nfsd"),
    ("sbin/smbd", "opt/shares/smbd"),
    ("bin/smbpasswd", "opt/shares/smbpasswd"),
];

/// Files of this repository and their paths in the machine.
const SCRIPTS: [(&str, &str); 7] = [
    ("tests/vm/init", "init"),
    ("tests/vm/smoke.sh", "opt/smoke.sh"),
    ("tests/vm/mesh.sh", "opt/mesh.sh"),
    ("tests/vm/shares.sh", "opt/shares.sh"),
    ("tests/vm/curl", "opt/demo/curl"),
    ("xtask/scripts/demo-dev", "opt/shoal/xtask/scripts/demo-dev"),
    (
        "compose-examples/hello/compose.yaml",
        "opt/shoal/compose-examples/hello/compose.yaml",
    ),
];

/// Kernel modules that the test needs, which the kernel loads on demand. The rest is built into Debian's kernel.
const MODULES: [&str; 14] = [
    "kernel/fs/nls/nls_utf8.ko",
    "kernel/net/sunrpc/sunrpc.ko",
    "kernel/net/sunrpc/auth_gss/auth_rpcgss.ko",
    "kernel/fs/overlayfs/overlay.ko",
    "kernel/drivers/net/veth.ko",
    "kernel/drivers/net/ipvlan/ipvlan.ko",
    "kernel/drivers/net/vxlan/vxlan.ko",
    "kernel/net/ipv4/udp_tunnel.ko",
    "kernel/net/ipv6/ip6_udp_tunnel.ko",
    "kernel/lib/libcrc32c.ko",
    "kernel/drivers/net/wireguard/wireguard.ko",
    "kernel/net/ipv4/inet_diag.ko",
    "kernel/net/ipv4/tcp_diag.ko",
    "kernel/net/ipv4/udp_diag.ko",
];

/// Directories with further modules, and the prefix of their names: nftables, conntrack, NFS, SMB and ciphers. Some
/// directories exist for only one architecture.
const MODULE_DIRS: [(&str, &str); 16] = [
    ("kernel/crypto", ""),
    ("kernel/fs/fscache", ""),
    ("kernel/fs/lockd", ""),
    ("kernel/fs/netfs", ""),
    ("kernel/fs/nfs", ""),
    ("kernel/fs/nfs_common", ""),
    ("kernel/fs/nfsd", ""),
    ("kernel/fs/smb/client", ""),
    ("kernel/fs/smb/common", ""),
    ("kernel/net/dns_resolver", ""),
    ("kernel/net/netfilter", "nf"),
    ("kernel/net/ipv4/netfilter", "nf"),
    ("kernel/net/ipv6/netfilter", "nf"),
    ("kernel/lib/crypto", ""),
    ("kernel/arch/x86/crypto", ""),
    ("kernel/arch/arm64/crypto", ""),
];

/// Creates the initramfs in `dir` and returns its path. `dist` has Shoal's programs, and `hello` is the demo's image.
pub(super) fn create(dir: &Path, debian: &Sysroot, dist: &Path, hello: &Path) -> Result<PathBuf> {
    let tree = dir.join("root");
    create_directories(&tree)?;
    for (from, to) in SCRIPTS {
        copy(&root().join(from), &tree.join(to))?;
    }
    for (from, to) in DEBIAN_PROGRAMS {
        add_program(&tree, debian, &debian.find(from)?, to)?;
    }
    for name in PROGRAMS {
        let to = format!("{REPOSITORY}/target/dist/release/{name}");
        add_program(&tree, debian, &dist.join(name), &to)?;
        // Strip the program, because symbols only slow down unpacking.
        let mut strip = Command::new(format!("{}-strip", debian.arch().gnu_triplet()));
        strip.arg(tree.join(to));
        run_command(strip)?;
    }
    copy(hello, &tree.join(REPOSITORY).join("target/dist/hello.tar"))?;
    copy(&debian.find("etc/netconfig")?, &tree.join("etc/netconfig"))?;
    add_modules(&tree, debian)?;
    pack(&tree, dir.join("initramfs.cpio"))
}

fn create_directories(tree: &Path) -> Result<()> {
    if tree.exists() {
        fs::remove_dir_all(tree)?;
    }
    for name in ["bin", "dev", "proc", "sys", "run", "tmp", "etc", "opt", "newroot"] {
        fs::create_dir_all(tree.join(name))?;
    }
    // The kernel runs `/sbin/modprobe` to load a missing module, and amd64 programs expect their loader in `/lib64`.
    symlink("bin", tree.join("sbin"))?;
    Ok(symlink("lib", tree.join("lib64"))?)
}

/// Copies a program to `to`, and its shared libraries to `/lib`.
fn add_program(tree: &Path, debian: &Sysroot, program: &Path, to: &str) -> Result<()> {
    for (name, library) in debian.libraries_of(program)? {
        copy(&library, &tree.join("lib").join(name))?;
    }
    copy(program, &tree.join(to))
}

/// Copies the kernel modules and generates their dependency tables.
fn add_modules(tree: &Path, debian: &Sysroot) -> Result<()> {
    let from = find_by_prefix(&debian.find("lib/modules")?, "")?;
    let version = from.file_name().context("the modules have no version")?;
    let mut modules: Vec<PathBuf> = MODULES.iter().map(PathBuf::from).collect();
    for (dir, prefix) in MODULE_DIRS {
        for entry in fs::read_dir(from.join(dir)).into_iter().flatten() {
            let entry = entry?;
            let name = entry.file_name();
            if entry.file_type()?.is_file() && name.to_string_lossy().starts_with(prefix) {
                modules.push(Path::new(dir).join(name));
            }
        }
    }
    let to = tree.join("lib/modules").join(version);
    for module in modules {
        copy(&from.join(&module), &to.join(&module))?;
    }
    let mut tables = Command::new("busybox");
    tables.args(["depmod", "-b"]).arg(tree).arg(version);
    run_command(tables)
}

/// Packs the tree without compression, because decompression is slow under emulation.
fn pack(tree: &Path, archive: PathBuf) -> Result<PathBuf> {
    let mut cpio = Command::new("sh");
    cpio.args(["-c", "find . | cpio -o -H newc --quiet > \"$0\""])
        .arg(&archive)
        .current_dir(tree);
    run_command(cpio)?;
    Ok(archive)
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to.parent().context("the path has no parent directory")?)?;
    fs::copy(from, to).with_context(|| format!("cannot copy {}", from.display()))?;
    Ok(())
}
