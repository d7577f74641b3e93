//! The flags that locate a backup store, and the files with its keys and password.

use crate::{
    failure::{hinted, usage},
    input::read_text_from,
};
use anyhow::{Context as _, Result, bail};
use shoal_core::model::{S3Bucket, SecretText, StoreLocation, syntax::backup::parse_store_url};
use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
};

/// The region of a bucket unless another is given. Servers without regions accept it.
const DEFAULT_REGION: &str = "us-east-1";

/// Maximum size of a file with keys, a password or certificates.
const MAX_FILE_BYTES: u64 = 64 << 10;

#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
pub(crate) struct LocationArgs {
    /// URL of the S3 server, such as https://s3.example.com
    #[arg(long, value_name = "URL")]
    endpoint: Option<String>,
    /// Region of the bucket [default: us-east-1]
    #[arg(long)]
    region: Option<String>,
    /// Address the bucket as BUCKET.HOST instead of HOST/BUCKET
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    virtual_host: Option<bool>,
    /// File with the lines AWS_ACCESS_KEY_ID=… and AWS_SECRET_ACCESS_KEY=…, or - for standard input
    #[arg(long, value_name = "FILE")]
    keys_file: Option<PathBuf>,
    /// Also trust these PEM certificates for the S3 server
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
}

impl LocationArgs {
    /// Returns the store at `url`, which is `s3://BUCKET/PREFIX` or the absolute path of a folder.
    pub(crate) fn location(&self, url: &str) -> Result<StoreLocation> {
        self.complete(parse_store_url(url).map_err(usage)?)
    }

    /// Applies the flags to a location.
    pub(super) fn complete(&self, location: StoreLocation) -> Result<StoreLocation> {
        let StoreLocation::S3(mut bucket) = location else {
            return if *self == Self::default() {
                Ok(location)
            } else {
                Err(usage(
                    "--endpoint, --region, --virtual-host, --keys-file and --ca-file apply only to s3:// stores",
                ))
            };
        };
        if let Some(endpoint) = &self.endpoint {
            endpoint.trim_end_matches('/').clone_into(&mut bucket.endpoint);
        }
        bucket.region = self
            .region
            .clone()
            .or(Some(bucket.region).filter(|it| !it.is_empty()))
            .unwrap_or(DEFAULT_REGION.to_owned());
        bucket.virtual_host = self.virtual_host.unwrap_or(bucket.virtual_host);
        if let Some(path) = &self.keys_file {
            let text = read_small(path)?;
            if let Some(endpoint) = values(&text, "ENDPOINT_URL").first()
                && bucket.endpoint.is_empty()
            {
                endpoint.trim_end_matches('/').clone_into(&mut bucket.endpoint);
            }
            let keys = parse_keys(&text).with_context(|| path.display().to_string())?;
            (bucket.access_key, bucket.secret_key) = keys;
        }
        if let Some(path) = &self.ca_file {
            bucket.ca_certificates = read_small(path)?;
        }
        require_access(bucket)
    }
}

/// Reads a password: the file's first line. `-` stands for standard input.
pub(crate) fn read_password_file(path: &Path) -> Result<SecretText> {
    // restic also removes surrounding white space.
    match read_small(path)?.lines().next().map(str::trim) {
        None | Some("") => bail!(
            "expected a password on the first line of {}, found none",
            path.display()
        ),
        Some(password) => Ok(SecretText(password.to_owned())),
    }
}

fn require_access(bucket: S3Bucket) -> Result<StoreLocation> {
    if bucket.endpoint.is_empty() || bucket.access_key.is_empty() {
        return Err(hinted(
            "an s3:// store needs --endpoint and --keys-file",
            "Shoal takes neither from the environment. For Amazon S3, the endpoint is https://s3.REGION.amazonaws.com.",
        ));
    }
    Ok(StoreLocation::S3(bucket))
}

fn read_small(path: &Path) -> Result<String> {
    let read = || {
        let source: Box<dyn io::Read> = if path == Path::new("-") {
            Box::new(io::stdin())
        } else {
            Box::new(File::open(path)?)
        };
        let mut bytes = Vec::new();
        if source.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)? as u64 > MAX_FILE_BYTES {
            return Err(io::Error::other("expected at most 64 KiB"));
        }
        read_text_from(bytes.as_slice())
    };
    read().with_context(|| format!("cannot read {}", path.display()))
}

fn values<'a>(text: &'a str, wanted: &str) -> BTreeSet<&'a str> {
    let values = text.lines().filter_map(|line| {
        let (name, value) = line.trim().trim_start_matches("export ").split_once('=')?;
        let name = name.trim().to_ascii_uppercase();
        (name.trim_start_matches("AWS_") == wanted).then(|| value.trim().trim_matches(['"', '\'']))
    });
    values.filter(|value| !value.is_empty()).collect()
}

/// Parses the keys in a file of shell variables, or in AWS's or rclone's configuration. Errors never quote the file.
fn parse_keys(text: &str) -> Result<(String, SecretText)> {
    let value = |wanted: &str| {
        let values = values(text, wanted);
        match values.first() {
            Some(value) if values.len() == 1 => Ok((*value).to_owned()),
            _ => bail!("expected one line AWS_{wanted}=…, found {}", values.len()),
        }
    };
    if !values(text, "SESSION_TOKEN").is_empty() {
        bail!(
            "these keys are temporary, since the file has AWS_SESSION_TOKEN: backups need keys that do not expire"
        );
    }
    let word = |wanted: &str| match value(wanted)? {
        found if found.contains(char::is_whitespace) => {
            bail!("AWS_{wanted} contains a space: remove a comment after it")
        }
        found if found.starts_with('$') => {
            bail!("AWS_{wanted} refers to a variable, but Shoal does not run the file: write the value")
        }
        found => Ok(found),
    };
    Ok((word("ACCESS_KEY_ID")?, SecretText(word("SECRET_ACCESS_KEY")?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_keys_as_common_tools_store_them() {
        for text in [
            "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=a/b=",
            "# keys\r\nexport AWS_SECRET_ACCESS_KEY='a/b='\r\nexport AWS_ACCESS_KEY_ID=\"id\"\r\n",
            "[default]\naws_access_key_id = id\naws_secret_access_key = a/b=\n",
            "[remote]\ntype = s3\naccess_key_id = id\nsecret_access_key = a/b=\n",
        ] {
            assert_eq!(
                parse_keys(text).unwrap(),
                ("id".to_owned(), SecretText("a/b=".to_owned())),
                "{text}"
            );
        }
    }

    #[test]
    fn names_the_cause_of_keys_that_the_store_would_refuse() {
        for (rest, cause) in [
            ("b\nAWS_SESSION_TOKEN=c", "temporary"),
            ("b # old", "space"),
            ("${KEY}", "variable"),
        ] {
            let error =
                parse_keys(&format!("AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY={rest}")).unwrap_err();
            assert!(error.to_string().contains(cause), "{error}");
        }
    }

    #[test]
    fn rejects_missing_or_ambiguous_keys_without_quoting_them() {
        for text in [
            "",
            "hunter2",
            "AWS_ACCESS_KEY_ID=hunter2",
            "aws_access_key_id=hunter2\naws_access_key_id=other\naws_secret_access_key=s",
        ] {
            assert!(
                !parse_keys(text).unwrap_err().to_string().contains("hunter2"),
                "{text}"
            );
        }
    }

    #[test]
    fn password_is_the_first_line_in_any_common_encoding() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let utf16: Vec<u8> = "\u{feff}pass wörd\r\n"
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect();
        for bytes in [
            "pass wörd".as_bytes(),
            "\u{feff}pass wörd\r\nnote".as_bytes(),
            &utf16,
        ] {
            std::fs::write(&file, bytes).unwrap();
            assert_eq!(read_password_file(file.path()).unwrap().0, "pass wörd");
        }
        std::fs::write(&file, "\nlate").unwrap();
        assert!(read_password_file(file.path()).is_err());
    }
}
