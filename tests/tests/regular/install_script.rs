//! The script that installs a release on a workstation.

use anyhow::{Result, ensure};
use std::process::Command;

const SCENARIO: &str = r#"name=shoal-9.0.0-linux-$(uname -m)
mkdir -p $name/usr/bin; cp /bin/echo $name/usr/bin/shoal; tar czf $name.tar.gz $name; sha256sum *.gz >SHA256SUMS
export SHOAL_RELEASE_URL=file://$PWD
sh "$0" "$PWD/my tools"; cmp /bin/echo 'my tools/bin/shoal'
echo >>$name.tar.gz
sh "$0" other 2>&1 | grep checksum; test -z "$(find other -type f)""#;

#[test]
fn only_a_package_with_the_right_checksum_is_installed() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/install.sh");
    let output = Command::new("sh")
        .args(["-ec", SCENARIO, script])
        .current_dir(dir.path())
        .output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}
