//! Escapes text for HTML, JavaScript, URL queries and Go string literals.

pub(crate) fn html(text: &[u8]) -> Vec<u8> {
    replace_bytes(text, |byte| match byte {
        b'"' => Some("&#34;"),
        b'\'' => Some("&#39;"),
        b'&' => Some("&amp;"),
        b'<' => Some("&lt;"),
        b'>' => Some("&gt;"),
        0 => Some("\u{fffd}"),
        _ => None,
    })
}

pub(crate) fn js(text: &[u8]) -> Vec<u8> {
    replace_bytes(text, |byte| match byte {
        b'\\' | b'\'' | b'"' => Some(format!("\\{}", char::from(byte))),
        b'<' | b'>' | b'&' | b'=' | 0..0x20 => Some(format!("\\u{byte:04X}")),
        _ => None,
    })
}

pub(crate) fn url_query(text: &[u8]) -> Vec<u8> {
    replace_bytes(text, |byte| match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'~' => None,
        b' ' => Some("+".to_owned()),
        _ => Some(format!("%{byte:02X}")),
    })
}

/// Quotes a string as a Go literal.
pub(crate) fn quote(text: &[u8]) -> Vec<u8> {
    let mut out = vec![b'"'];
    for chunk in text.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '"' | '\\' => out.extend([b'\\', c as u8]),
                '\n' => out.extend(b"\\n"),
                '\t' => out.extend(b"\\t"),
                '\r' => out.extend(b"\\r"),
                c if c.is_ascii_control() => out.extend(format!("\\x{:02x}", u32::from(c)).into_bytes()),
                c => out.extend(c.to_string().into_bytes()),
            }
        }
        for byte in chunk.invalid() {
            out.extend(format!("\\x{byte:02x}").into_bytes());
        }
    }
    out.push(b'"');
    out
}

fn replace_bytes<S: AsRef<str>>(text: &[u8], escape: impl Fn(u8) -> Option<S>) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    for byte in text {
        match escape(*byte) {
            Some(escaped) => out.extend(escaped.as_ref().as_bytes()),
            None => out.push(*byte),
        }
    }
    out
}
