//! The images of the examples `wordpress`, `etcd` and `alembic`.
//!
//! Debian's packages are unpacked but not installed, so this module supplies the accounts and configuration files
//! that their installation scripts would create.

use super::{archive::Layer, save};
use crate::{arch::Arch, sysroot::Sysroot};
use anyhow::Result;
use serde_json::{Value, json};
use std::path::PathBuf;

mod contents;

use contents::ImageContents;

const PACKAGES: [&str; 13] = [
    "alembic",
    "apache2",
    "busybox-static",
    "etcd-client",
    "etcd-server",
    "gunicorn",
    "libapache2-mod-php",
    "mariadb-client-core",
    "mariadb-server-core",
    "python3-flask",
    "python3-psycopg2",
    "wordpress",
    "wordpress-theme-twentytwentythree",
];

const PATH: &str = "PATH=/usr/sbin:/usr/bin:/bin";

/// The user and group id of each image's unprivileged account.
const OWNER: u64 = 999;

const APACHE_MODULES: [&str; 5] = ["mpm_prefork", "authz_core", "alias", "dir", "mime"];

/// In load order: `mysqli` needs `mysqlnd`.
const PHP_EXTENSIONS: [&str; 4] = ["ctype", "iconv", "mysqlnd", "mysqli"];

/// Writes the four archives.
pub(super) fn save_all() -> Result<[PathBuf; 4]> {
    let sysroot = Sysroot::fetch("applications", Arch::HOST, &PACKAGES)?;
    let save_as = |name: &str, image| {
        let reference = format!("shoal-example/{name}:1");
        save(&format!("{name}.tar"), &reference, Arch::HOST, image)
    };
    Ok([
        save_as("wordpress", wordpress(&sysroot)?)?,
        save_as("mariadb", mariadb(&sysroot)?)?,
        save_as("etcd", etcd(&sysroot)?)?,
        save_as("python", python(&sysroot)?)?,
    ])
}

/// Builds WordPress with Apache and PHP. It reads its settings from `/etc/wordpress/config-default.php`.
fn wordpress(sysroot: &Sysroot) -> Result<(Value, Layer)> {
    let mut image = ImageContents::new(sysroot, "www-data")?;
    image.add("usr/sbin/apache2")?;
    let php = image.find_versioned("usr/lib/apache2/modules", "libphp")?;
    image.add(&php)?;
    let mut apache = format!("LoadModule php_module /{php}\n");
    for name in APACHE_MODULES {
        let module = format!("usr/lib/apache2/modules/mod_{name}.so");
        image.add(&module)?;
        apache += &format!("LoadModule {name}_module /{module}\n");
    }
    apache += include_str!("applications/apache2.conf");
    // The directory is named after the date of PHP's extension API.
    let extensions = image.find_versioned("usr/lib/php", "20")?;
    let mut ini = "display_errors = Off\nlog_errors = On\n".to_owned();
    for name in PHP_EXTENSIONS {
        image.add(&format!("{extensions}/{name}.so"))?;
        ini += &format!("extension = {name}\n");
    }
    for path in [
        "etc/mime.types",
        "usr/share/javascript/cropper",
        "usr/share/javascript/underscore",
        "usr/share/php/getid3",
        "usr/share/wordpress",
        "usr/share/zoneinfo",
        "var/lib/wordpress",
    ] {
        image.add(path)?;
    }
    let mut layer = image.into_layer();
    layer.file("etc/apache2/apache2.conf", 0o644, apache.into());
    layer.file("etc/php/php.ini", 0o644, ini.into());
    layer.owned_dir("var/lib/wordpress/wp-content/uploads", OWNER, 0o755);
    let config = json!({
        "Cmd": ["apache2", "-D", "FOREGROUND"],
        "Env": [PATH],
        "ExposedPorts": { "80/tcp": {} },
        // Apache's graceful shutdown.
        "StopSignal": "SIGWINCH",
    });
    Ok((config, layer))
}

/// Builds MariaDB. Its entrypoint creates a database and a user on the first start.
fn mariadb(sysroot: &Sysroot) -> Result<(Value, Layer)> {
    let mut image = ImageContents::new(sysroot, "mysql")?;
    for path in [
        "usr/bin/mariadb",
        "usr/bin/mariadb-install-db",
        "usr/bin/my_print_defaults",
        "usr/sbin/mariadbd",
        "usr/share/mysql",
    ] {
        image.add(path)?;
    }
    let mut layer = image.into_layer();
    let entrypoint = include_str!("applications/mariadb-entrypoint");
    layer.file("usr/bin/entrypoint", 0o755, entrypoint.into());
    layer.file(
        "etc/mysql/my.cnf",
        0o644,
        include_str!("applications/my.cnf").into(),
    );
    layer.dir("etc/mysql/conf.d");
    layer.owned_dir("run/mysqld", OWNER, 0o755);
    layer.owned_dir("var/lib/mysql", OWNER, 0o700);
    let config = json!({
        "Entrypoint": ["entrypoint"],
        "Cmd": ["mariadbd"],
        "Env": [PATH],
        "User": "mysql",
        "ExposedPorts": { "3306/tcp": {} },
    });
    Ok((config, layer))
}

/// Builds etcd with its client.
fn etcd(sysroot: &Sysroot) -> Result<(Value, Layer)> {
    let mut image = ImageContents::new(sysroot, "etcd")?;
    image.add("usr/bin/etcd")?;
    image.add("usr/bin/etcdctl")?;
    let mut layer = image.into_layer();
    layer.owned_dir("var/lib/etcd", OWNER, 0o700);
    let config = json!({
        "Cmd": ["etcd"],
        "Env": [PATH, "ETCD_DATA_DIR=/var/lib/etcd"],
        "User": "etcd",
        "ExposedPorts": { "2379/tcp": {}, "2380/tcp": {} },
    });
    Ok((config, layer))
}

/// Builds a base image with Python, Flask, Gunicorn, SQLAlchemy, Alembic and the PostgreSQL driver.
fn python(sysroot: &Sysroot) -> Result<(Value, Layer)> {
    let mut image = ImageContents::new(sysroot, "app")?;
    for parent in ["usr/bin", "usr/lib"] {
        image.add(&image.find_versioned(parent, "python3.")?)?;
    }
    for path in [
        "usr/bin/alembic",
        "usr/bin/gunicorn",
        "usr/bin/python3",
        "usr/lib/python3",
    ] {
        image.add(path)?;
    }
    let config = json!({ "Cmd": ["python3"], "Env": [PATH, "PYTHONUNBUFFERED=1"], "User": "app" });
    Ok((config, image.into_layer()))
}
