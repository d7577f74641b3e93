//! Compresses every file under `web/`, and generates their table and the hash of the page's import map.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use flate2::{Compression, write::GzEncoder};
use sha2::{Digest as _, Sha256};
use std::{
    env,
    error::Error,
    fmt::Write as _,
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
};

fn main() -> Result<(), Box<dyn Error>> {
    let out = PathBuf::from(env::var("OUT_DIR")?);
    writeln!(io::stdout(), "cargo::rerun-if-changed=web")?;
    let mut table = String::new();
    for (index, file) in files(Path::new("web"))?.iter().enumerate() {
        let content = fs::read(file)?;
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(&content)?;
        fs::write(out.join(format!("{index}.gz")), encoder.finish()?)?;
        let path = Path::new("/").join(file.strip_prefix("web")?);
        let etag = format!("W/\"{:.22}\"", digest(&content));
        writeln!(
            table,
            "Asset {{ path: {path:?}, etag: {etag:?}, gzip: include_bytes!(\"{index}.gz\") }},"
        )?;
    }
    fs::write(out.join("assets.rs"), format!("&[\n{table}]"))?;
    // Browsers normalise line ends before they hash a script.
    let page = fs::read_to_string("web/index.html")?.replace("\r\n", "\n");
    let import_map = page
        .split_once(r#"<script type="importmap">"#)
        .and_then(|(_, rest)| rest.split_once("</script>"));
    let hash = digest(import_map.unwrap_or_default().0.as_bytes());
    Ok(writeln!(
        io::stdout(),
        "cargo::rustc-env=IMPORT_MAP_SHA256={hash}"
    )?)
}

/// Returns the sorted paths of the files beneath `dir`, except hidden ones such as an editor's.
fn files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        match entry? {
            entry if entry.file_name().as_encoded_bytes().starts_with(b".") => {}
            entry if entry.file_type()?.is_dir() => found.extend(files(&entry.path())?),
            entry => found.push(entry.path()),
        }
    }
    found.sort();
    Ok(found)
}

fn digest(bytes: &[u8]) -> String {
    BASE64_STANDARD.encode(Sha256::digest(bytes))
}
