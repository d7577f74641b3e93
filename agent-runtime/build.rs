//! Fails early with installation instructions if libseccomp is missing, instead of a linker error at the end
//! of a long build.
//!
//! This script only probes; `libseccomp-sys` does the linking.

use std::{env, error::Error};

fn main() -> Result<(), Box<dyn Error>> {
    // Lets `libseccomp-sys` use a library that pkg-config does not know about.
    const LIB_PATH_VAR: &str = "LIBSECCOMP_LIB_PATH";
    println!("cargo:rerun-if-env-changed={LIB_PATH_VAR}");
    if env::var_os(LIB_PATH_VAR).is_some() {
        return Ok(());
    }
    let found = pkg_config::Config::new()
        .cargo_metadata(false)
        .probe("libseccomp");
    found.map(|_| ()).map_err(|error| {
        format!(
            "libseccomp was not found: install libseccomp-dev and pkg-config (Debian, Ubuntu) or \
             libseccomp-devel and pkgconf (Fedora), or set {LIB_PATH_VAR} to its directory: {error}"
        )
        .into()
    })
}
