//! Here-documents in RUN, COPY and ADD: `<<NAME` and the following lines up to `NAME`.
//!
//! As in a shell, quoting the name disables variable expansion, and `<<-` strips leading tabs.

/// A here-document of an instruction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Heredoc {
    /// The delimiter, which is also the file name in COPY and ADD.
    pub(crate) name: String,
    /// Whether to expand variables. False if any part of the name is quoted.
    pub(crate) expand: bool,
    /// Whether leading tabs are removed.
    pub(crate) chomp: bool,
    pub(crate) content: String,
}

impl Heredoc {
    /// Returns the content, without leading tabs for `<<-`.
    pub(crate) fn text(&self) -> String {
        if !self.chomp {
            return self.content.clone();
        }
        let lines = self.content.split_inclusive('\n');
        lines.map(|line| line.trim_start_matches('\t')).collect()
    }

    /// Returns whether `line`, without its line ending, is the delimiter.
    pub(crate) fn ends_at(&self, line: &str) -> bool {
        let line = if self.chomp {
            line.trim_start_matches('\t')
        } else {
            line
        };
        line == self.name
    }
}

/// Returns the here-documents that `line` opens, in order and without content.
pub(crate) fn find_heredocs(line: &str) -> Vec<Heredoc> {
    if !line.contains("<<") {
        return Vec::new();
    }
    let words = shell_words(line).unwrap_or_default();
    words.iter().filter_map(|word| parse_heredoc(word)).collect()
}

/// Parses a word that is exactly a here-document operator, such as `<<EOF`, `3<<-EOF` or `<<'EOF'`.
pub(crate) fn parse_heredoc(word: &str) -> Option<Heredoc> {
    let rest = word
        .trim_start_matches(|c: char| c.is_ascii_digit())
        .strip_prefix("<<")?;
    let (chomp, rest) = rest.strip_prefix('-').map_or((false, rest), |rest| (true, rest));
    let rest = rest.trim_start();
    if rest.contains('<') {
        return None;
    }
    let (name, quoted) = unquote(rest)?;
    (!name.is_empty()).then_some(Heredoc {
        name,
        expand: !quoted,
        chomp,
        content: String::new(),
    })
}

/// Removes the quotes from a single word. Also returns whether it had any.
fn unquote(text: &str) -> Option<(String, bool)> {
    let mut word = String::new();
    let mut quote = None;
    let mut quoted = false;
    let mut chars = text.chars().peekable();
    while let Some(next) = chars.next() {
        match (quote, next) {
            (None, space) if space.is_whitespace() => return None,
            (None, '"' | '\'') => (quote, quoted) = (Some(next), true),
            (Some(open), close) if open == close => quote = None,
            (None, '\\') => word.extend(chars.next()),
            (Some('"'), '\\') => match chars.next_if(|next| matches!(next, '"' | '$' | '\\')) {
                Some(escaped) => word.push(escaped),
                None => word.push('\\'),
            },
            _ => word.push(next),
        }
    }
    quote.is_none().then_some((word, quoted))
}

/// Splits words as a shell does, keeping quotes and joining `<<` with the name after it. Returns `None` for
/// an unclosed quote, which is left for the shell to report.
fn shell_words(line: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut quote = None;
    let mut chars = line.chars().peekable();
    while let Some(next) = chars.next() {
        if quote.is_none() && next.is_whitespace() {
            if !word.is_empty() {
                words.push(std::mem::take(&mut word));
            }
            continue;
        }
        word.push(next);
        match (quote, next) {
            (Some(open), close) if open == close => quote = None,
            (None, '"' | '\'') => quote = Some(next),
            (None | Some('"'), '\\') => word.extend(chars.next()),
            (None, '<') if chars.next_if_eq(&'<').is_some() => {
                word.push('<');
                while chars.next_if(|next| matches!(next, ' ' | '\t')).is_some() {}
            }
            _ => {}
        }
    }
    if !word.is_empty() {
        words.push(word);
    }
    quote.is_none().then_some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_delimiters() {
        for (line, expect) in [
            ("RUN <<EOF", vec![("EOF", true, false)]),
            ("RUN 3<<EOF cat", vec![("EOF", true, false)]),
            ("RUN \"<<EOF\"", vec![]),
            ("RUN <<-'EOF' && x", vec![("EOF", false, true)]),
            ("COPY <<A <<B /c", vec![("A", true, false), ("B", true, false)]),
            ("RUN <<eo'f'", vec![("eof", false, false)]),
            ("RUN <<eo\\'f", vec![("eo'f", true, false)]),
            ("RUN <<'e'o\\'f", vec![("eo'f", false, false)]),
            ("RUN <<'one two'", vec![("one two", false, false)]),
            ("RUN <<$EOF", vec![("$EOF", true, false)]),
            ("RUN <<  EOF  > foo", vec![("EOF", true, false)]),
            ("RUN cat <<< word", vec![]),
            ("RUN echo $((1<<2))", vec![]),
            ("RUN echo 'it <<EOF", vec![]),
            ("RUN <<''", vec![]),
        ] {
            let found = find_heredocs(line);
            let found: Vec<_> = found
                .iter()
                .map(|doc| (doc.name.as_str(), doc.expand, doc.chomp))
                .collect();
            assert_eq!(found, expect, "{line}");
        }
    }
}
