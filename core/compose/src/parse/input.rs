//! A parser input that allows a tab between a key's colon and its value, as YAML and Docker do.
//!
//! `saphyr-parser` rejects that unless the input reports that the skipped whitespace contained a space.

use saphyr_parser::input::SkipTabs;
use saphyr_parser::{BufferedInput, Input};
use std::str::Chars;

pub(super) struct TabTolerant<'a>(BufferedInput<Chars<'a>>);

impl<'a> TabTolerant<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self(BufferedInput::new(text.chars()))
    }
}

impl Input for TabTolerant<'_> {
    fn skip_ws_to_eol(&mut self, tabs: SkipTabs) -> (usize, Result<SkipTabs, &'static str>) {
        let (length, skipped) = self.0.skip_ws_to_eol(tabs);
        (
            length,
            skipped.map(|skipped| SkipTabs::Result(skipped.found_tabs(), true)),
        )
    }

    fn lookahead(&mut self, count: usize) {
        self.0.lookahead(count);
    }

    fn buflen(&self) -> usize {
        self.0.buflen()
    }

    fn bufmaxlen(&self) -> usize {
        self.0.bufmaxlen()
    }

    fn raw_read_ch(&mut self) -> char {
        self.0.raw_read_ch()
    }

    fn raw_read_non_breakz_ch(&mut self) -> Option<char> {
        self.0.raw_read_non_breakz_ch()
    }

    fn skip(&mut self) {
        self.0.skip();
    }

    fn skip_n(&mut self, count: usize) {
        self.0.skip_n(count);
    }

    fn peek(&self) -> char {
        self.0.peek()
    }

    fn peek_nth(&self, n: usize) -> char {
        self.0.peek_nth(n)
    }

    fn peek_opt(&self) -> Option<char> {
        self.0.peek_opt()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saphyr_parser::{Event, Parser};

    #[test]
    fn tab_separates_value_and_is_kept_inside_one() {
        let text = "a:\tb\nc:\t\t-1\nd:\t{e:\tf}\ng:\n  - |\n    h:\ti\n  - 'j:\tk'\n";
        let events = Parser::new(TabTolerant::new(text)).map(|event| event.unwrap().0);
        let scalars: Vec<String> = events
            .filter_map(|event| match event {
                Event::Scalar(text, ..) => Some(text.into_owned()),
                _ => None,
            })
            .collect();
        assert_eq!(
            scalars,
            ["a", "b", "c", "-1", "d", "e", "f", "g", "h:\ti\n", "j:\tk"]
        );
    }
}
