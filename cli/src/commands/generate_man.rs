//! `shoal generate-man DIR`: writes one man page per command. Hidden; `make install` and the packages use it.

use crate::args::{examples, visible_commands};
use anyhow::{Context, Result};
use clap_mangen::{
    Man,
    roff::{Roff, roman},
};
use std::{fs, path::PathBuf};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct GenerateManArgs {
    /// Existing directory for the pages
    dir: PathBuf,
}

pub(crate) fn run(args: &GenerateManArgs) -> Result<()> {
    for command in visible_commands() {
        let examples = examples::of(&command);
        // Remove the examples here and render them below. clap_mangen would reflow them and put them in a
        // section named EXTRA.
        let man =
            Man::new(command.after_help(None::<&str>)).source(concat!("Shoal ", env!("CARGO_PKG_VERSION")));
        let mut page = Vec::new();
        man.render(&mut page)?;
        if let Some(lines) = examples {
            examples_section(lines).to_writer(&mut page)?;
        }
        let path = args.dir.join(man.get_filename());
        fs::write(&path, page).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

fn examples_section(lines: Vec<String>) -> Roff {
    let mut roff = Roff::new();
    roff.control("SH", ["EXAMPLES"]).control("nf", []);
    for line in lines {
        roff.text([roman(line)]);
    }
    roff.control("fi", []);
    roff
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_pages_for_visible_commands() {
        let dir = tempfile::tempdir().unwrap();
        run(&GenerateManArgs {
            dir: dir.path().to_owned(),
        })
        .unwrap();
        let read = |name: &str| fs::read_to_string(dir.path().join(name));
        let deploy = read("shoal-stack-deploy.1").unwrap();
        for part in ["compose\\-file", ".SH EXAMPLES", "\nshoal stack deploy app\n"] {
            assert!(deploy.contains(part), "{part} is missing: {deploy}");
        }
        assert!(read("shoal.1").unwrap().contains("shoal\\-stack(1)"));
        assert!(read("shoal-generate-man.1").is_err() && read("shoal-dev-detached.1").is_err());
    }
}
