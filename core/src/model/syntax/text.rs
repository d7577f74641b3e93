//! Decodes text files: UTF-8, or UTF-16 with a byte-order mark, as PowerShell and Notepad write it.
//!
//! Used for compose files, Dockerfiles, env files and label files, but not for the contents of secrets and
//! configs.

/// Where a file format allows `#` comments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommentStyle {
    /// Only on their own lines.
    WholeLines,
    /// Also after a value and whitespace.
    Trailing,
}

/// Decodes like [`decode`], but also accepts comments in a legacy encoding such as Windows-1252, and lines that end with
/// a carriage return alone. Outside comments, a legacy encoding is an error: guessing it could change a value.
///
/// # Errors
/// As [`decode`].
pub fn decode_with_comments(bytes: &[u8], comments: CommentStyle) -> Result<String, String> {
    let text = match bytes {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => decode(bytes)?,
        _ => {
            let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
            let mut repaired = Vec::with_capacity(bytes.len());
            for line in bytes.split_inclusive(|byte| matches!(byte, b'\n' | b'\r')) {
                let (content, comment) = line.split_at(comment_start(line, comments));
                repaired.extend_from_slice(content);
                repaired.extend_from_slice(String::from_utf8_lossy(comment).as_bytes());
            }
            utf8(&repaired)?
        }
    };
    Ok(if text.contains('\n') {
        text
    } else {
        text.replace('\r', "\n")
    })
}

/// Returns the offset of a line's comment, or the line's length if it has none. A quoted `#` is not a
/// comment.
fn comment_start(line: &[u8], comments: CommentStyle) -> usize {
    let mut quote = None;
    let mut after_space = true;
    for (offset, &byte) in line.iter().enumerate() {
        match byte {
            b'#' if after_space && quote.is_none() => return offset,
            b' ' | b'\t' => {}
            _ if comments == CommentStyle::WholeLines => break,
            b'"' | b'\'' if quote.is_none() => quote = Some(byte),
            _ if quote == Some(byte) => quote = None,
            _ => {}
        }
        after_space = matches!(byte, b' ' | b'\t');
    }
    line.len()
}

/// Decodes a text file and strips its byte-order mark.
///
/// # Errors
/// Returns a message that describes the invalid encoding and how to save the file.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    match bytes {
        [0xef, 0xbb, 0xbf, rest @ ..] => utf8(rest),
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        _ => utf8(bytes),
    }
}

fn utf8(bytes: &[u8]) -> Result<String, String> {
    match std::str::from_utf8(bytes) {
        // UTF-16 without a byte-order mark is valid UTF-8 if it contains only ASCII, so check for NUL.
        Ok(text) if text.contains('\0') => {
            Err("this is no text (or UTF-16 without its mark); save it as UTF-8".to_owned())
        }
        Ok(text) => Ok(text.to_owned()),
        Err(error) => {
            let before = &bytes[..error.valid_up_to()];
            let line = 1 + before.iter().filter(|byte| **byte == b'\n').count();
            Err(format!("line {line} is not UTF-8; save the file as UTF-8"))
        }
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, String> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let text = char::decode_utf16(pairs.iter().map(|pair| unit(*pair))).collect::<Result<String, _>>();
    match text {
        Ok(text) if rest.is_empty() && !text.contains('\0') => Ok(text),
        _ => Err("this begins as UTF-16 and is not; save the file as UTF-8".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_legacy_encoding_is_accepted_in_comments_only() {
        use CommentStyle::{Trailing, WholeLines};
        for (bytes, comments, expect) in [
            (
                &b" # Gr\xf6\xdfe\r\nA=\xc3\xa4\n"[..],
                WholeLines,
                Ok(" # Gr\u{fffd}\u{fffd}e\r\nA=ä\n"),
            ),
            (b"A='1' # \xe4\n", Trailing, Ok("A='1' # \u{fffd}\n")),
            (b"# a\rA=1\r", WholeLines, Ok("# a\nA=1\n")),
            (b"\xff\xfeA\0", WholeLines, Ok("A")),
            (b"A=1 # \xe4", WholeLines, Err(1)),
            (b"#\xe4\nA=\xe4", Trailing, Err(2)),
            (b"A=1#\xe4", Trailing, Err(1)),
            (b"A=\"1 #\xe4\"", Trailing, Err(1)),
        ] {
            let error_at = |line: u32| format!("line {line} is not UTF-8; save the file as UTF-8");
            let expect = expect.map(str::to_owned).map_err(error_at);
            assert_eq!(decode_with_comments(bytes, comments), expect, "{bytes:?}");
        }
    }

    proptest::proptest! {
        #[test]
        fn valid_text_is_unchanged(text in "[a#ä '\"\t\r\n]{0,30}\n") {
            proptest::prop_assert_eq!(decode_with_comments(text.as_bytes(), CommentStyle::Trailing), Ok(text));
        }
    }

    #[test]
    fn decodes_all_supported_encodings() {
        let text = "a: ä€😀\r\n";
        let units: Vec<u16> = text.encode_utf16().collect();
        let little: Vec<u8> = units.iter().flat_map(|unit| unit.to_le_bytes()).collect();
        let big: Vec<u8> = units.iter().flat_map(|unit| unit.to_be_bytes()).collect();
        for bytes in [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            [b"\xff\xfe".as_slice(), &little].concat(),
            [b"\xfe\xff".as_slice(), &big].concat(),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:?}");
        }
        let expect = "this is no text (or UTF-16 without its mark); save it as UTF-8";
        assert_eq!(decode(b"a\0:\0"), Err(expect.to_owned()));
        let expect = "line 2 is not UTF-8; save the file as UTF-8";
        assert_eq!(decode(b"a\n\xe4"), Err(expect.to_owned()));
        let expect = "this begins as UTF-16 and is not; save the file as UTF-8";
        assert_eq!(decode(b"\xff\xfea"), Err(expect.to_owned()));
        assert_eq!(decode(b"\xff\xfe\x00\xd8"), Err(expect.to_owned()));
    }
}
