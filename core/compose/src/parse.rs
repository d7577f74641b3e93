//! Parses YAML into a tree with source locations, resolving anchors, aliases and merge keys.
//!
//! Events are folded with an explicit stack, so nesting cannot overflow the thread's stack. An alias is
//! counted against [`MAX_NODES`] before it is copied, so a "billion laughs" file causes an error instead of
//! exhausting memory.

mod indentation;
mod input;

use crate::tree::{Directive, Entry, Location, NULL_TEXT, Node, Origin, Scalar, Value};
use saphyr_parser::{Event, Marker, Parser, ScalarStyle, Tag};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum file size. Real Compose files are a few KiB, and the largest seen a few hundred.
pub const MAX_FILE_BYTES: usize = 1 << 20;
/// Maximum nesting depth. The specification needs 10.
pub const MAX_DEPTH: usize = 64;
/// Maximum number of values per file, with aliases expanded.
pub const MAX_NODES: usize = 100_000;
/// Maximum bytes of text per file, with aliases expanded.
pub const MAX_ALIASED_BYTES: usize = 8 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ParseError {
    pub(crate) at: Location,
    pub(crate) message: String,
}

/// Parses a file with a single document. An empty file yields an empty mapping.
pub(crate) fn parse(file: u16, text: &str) -> Result<Node, ParseError> {
    if text.len() > MAX_FILE_BYTES {
        let message = format!(
            "the file has {} bytes, at most {MAX_FILE_BYTES} are read",
            text.len()
        );
        let location = Location {
            file,
            ..Location::default()
        };
        return Err(fail_at(location, message));
    }
    read(text, Builder::new(file, Vec::new())).or_else(|error| {
        let widened = indentation::pad_continuations(text);
        let retried = widened.map(|(text, padding)| read(&text, Builder::new(file, padding)));
        match retried {
            Some(Ok(tree)) => Ok(tree),
            Some(Err(_)) | None => Err(paste_error(text, &error).unwrap_or(error)),
        }
    })
}

/// Returns a clearer error if parsing failed because of copy-and-paste artifacts: a code fence or a no-break
/// space.
fn paste_error(text: &str, error: &ParseError) -> Option<ParseError> {
    let at = |line: usize, column: usize| Location {
        file: error.at.file,
        line: u32::try_from(line).unwrap_or(u32::MAX),
        column: u32::try_from(column).unwrap_or(u32::MAX),
    };
    if text.trim_start().starts_with("```") {
        return Some(fail_at(
            at(1, 1),
            "this is Markdown's code fence; remove this line and the closing one",
        ));
    }
    // Search the reported line and the one before it: the parser sometimes reports the error one line late.
    let last = usize::try_from(error.at.line).unwrap_or(usize::MAX);
    let lines = text.lines().enumerate().skip(last.saturating_sub(2)).take(2);
    lines
        .map(|(index, line)| (index + 1, line))
        .find_map(|(number, line)| {
            let column = line.chars().position(|c| c == '\u{a0}')? + 1;
            let message = "this is a no-break space, probably copied from a web page; replace it with an ordinary \
                 space";
            Some(fail_at(at(number, column), message))
        })
}

fn read(text: &str, mut builder: Builder) -> Result<Node, ParseError> {
    let mut parser = Parser::new(input::TabTolerant::new(text));
    while let Some(event) = parser.next_event() {
        let (event, span) = event.map_err(|error| ParseError {
            at: builder.at(error.marker()),
            message: format!("invalid YAML: {}", error.info()),
        })?;
        builder.handle_event(event, &span.start)?;
    }
    let start = Location {
        file: builder.file,
        line: 1,
        column: 1,
    };
    Ok(builder.root.unwrap_or_else(|| Node::mapping(start, Vec::new())))
}

fn fail_at(at: Location, message: impl Into<String>) -> ParseError {
    ParseError {
        at,
        message: message.into(),
    }
}

/// A collection that is still being parsed.
enum OpenCollection {
    Sequence {
        at: Location,
        anchor: usize,
        directive: Directive,
        items: Vec<Node>,
    },
    Mapping {
        at: Location,
        anchor: usize,
        directive: Directive,
        entries: Vec<Entry>,
        key: Option<(String, Location, bool)>,
        seen: BTreeMap<String, u32>,
        merges: Vec<Node>,
    },
}

/// The size of a tree, which is checked before the tree is copied.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TreeSize {
    pub(crate) nodes: usize,
    pub(crate) bytes: usize,
}

struct Builder {
    file: u16,
    /// Columns of padding added to each line by `indentation`.
    padding: Vec<u32>,
    stack: Vec<OpenCollection>,
    anchors: BTreeMap<usize, (Node, TreeSize)>,
    total_size: TreeSize,
    documents: usize,
    root: Option<Node>,
}

impl Builder {
    fn new(file: u16, padding: Vec<u32>) -> Self {
        Self {
            file,
            padding,
            stack: Vec::new(),
            anchors: BTreeMap::new(),
            total_size: TreeSize::default(),
            documents: 0,
            root: None,
        }
    }

    fn at(&self, marker: &Marker) -> Location {
        let padding = marker
            .line()
            .checked_sub(1)
            .and_then(|line| self.padding.get(line));
        let column = u32::try_from(marker.col() + 1).unwrap_or(u32::MAX);
        Location {
            file: self.file,
            line: u32::try_from(marker.line()).unwrap_or(u32::MAX),
            column: column.saturating_sub(padding.copied().unwrap_or(0)).max(1),
        }
    }

    fn handle_event(&mut self, event: Event<'_>, start: &Marker) -> Result<(), ParseError> {
        let at = self.at(start);
        match event {
            Event::Nothing | Event::StreamStart | Event::StreamEnd | Event::DocumentEnd => Ok(()),
            Event::DocumentStart(_) => {
                self.documents += 1;
                if self.documents > 1 {
                    return Err(fail_at(
                        at,
                        "a second YAML document begins here; move it to its own file",
                    ));
                }
                Ok(())
            }
            Event::Alias(anchor) => self.alias(anchor, at),
            Event::Scalar(text, style, anchor, tag) => self.scalar(&text, style, anchor, tag.as_deref(), at),
            Event::SequenceStart(anchor, tag) => {
                let directive = directive(tag.as_deref(), at)?;
                self.open(
                    at,
                    OpenCollection::Sequence {
                        at,
                        anchor,
                        directive,
                        items: Vec::new(),
                    },
                )
            }
            Event::MappingStart(anchor, tag) => {
                let directive = directive(tag.as_deref(), at)?;
                let open = OpenCollection::Mapping {
                    at,
                    anchor,
                    directive,
                    entries: Vec::new(),
                    key: None,
                    seen: BTreeMap::new(),
                    merges: Vec::new(),
                };
                self.open(at, open)
            }
            Event::SequenceEnd | Event::MappingEnd => self.close(at),
        }
    }

    fn open(&mut self, at: Location, open: OpenCollection) -> Result<(), ParseError> {
        self.check_not_key(at)?;
        if self.stack.len() >= MAX_DEPTH {
            return Err(fail_at(at, format!("nested deeper than {MAX_DEPTH} levels")));
        }
        self.stack.push(open);
        Ok(())
    }

    /// Fails if a list or mapping appears in key position.
    fn check_not_key(&self, at: Location) -> Result<(), ParseError> {
        match self.stack.last() {
            Some(OpenCollection::Mapping { key: None, .. }) => {
                Err(fail_at(at, "expected a key, found a list or a mapping"))
            }
            _ => Ok(()),
        }
    }

    fn close(&mut self, at: Location) -> Result<(), ParseError> {
        let Some(open) = self.stack.pop() else {
            return Err(fail_at(at, "invalid YAML: unexpected end of a list or a mapping"));
        };
        let (node, anchor) = match open {
            OpenCollection::Sequence {
                at,
                anchor,
                directive,
                items,
            } => {
                let value = Value::Sequence(items);
                (Node { at, directive, value }, anchor)
            }
            OpenCollection::Mapping {
                at,
                anchor,
                directive,
                entries,
                merges,
                ..
            } => {
                let value = Value::Mapping(merge_keys(entries, merges)?);
                (Node { at, directive, value }, anchor)
            }
        };
        self.finish_value(node, anchor)
    }

    fn scalar(
        &mut self,
        text: &str,
        style: ScalarStyle,
        anchor: usize,
        tag: Option<&Tag>,
        at: Location,
    ) -> Result<(), ParseError> {
        let plain = style == ScalarStyle::Plain && tag.is_none_or(|tag| tag.suffix != "str");
        let directive = directive(tag, at)?;
        let text = text.to_owned();
        if let Some(OpenCollection::Mapping { key: key @ None, .. }) = self.stack.last_mut() {
            *key = Some((text, at, plain));
            return Ok(());
        }
        let text = if plain && text.is_empty() {
            NULL_TEXT.to_owned()
        } else {
            text
        };
        let value = Value::Scalar(Scalar {
            text,
            plain,
            origin: Origin::Literal,
        });
        self.finish_value(Node { at, directive, value }, anchor)
    }

    fn alias(&mut self, anchor: usize, at: Location) -> Result<(), ParseError> {
        self.check_not_key(at)?;
        // Check the size limit before copying.
        let Some(size) = self.anchors.get(&anchor).map(|(_, size)| *size) else {
            return Err(fail_at(
                at,
                "this alias refers to an anchor that is not complete yet",
            ));
        };
        self.charge(size, at)?;
        let Some(node) = self.anchors.get(&anchor).map(|(node, _)| node.clone()) else {
            return Ok(());
        };
        if tree_depth(&node) + self.stack.len() > MAX_DEPTH {
            return Err(fail_at(at, format!("nested deeper than {MAX_DEPTH} levels")));
        }
        self.insert(node)
    }

    /// Finishes a value: counts its size, stores it under its anchor, and adds it to its parent.
    fn finish_value(&mut self, node: Node, anchor: usize) -> Result<(), ParseError> {
        let bytes = match &node.value {
            Value::Scalar(scalar) => scalar.text.len(),
            Value::Sequence(_) | Value::Mapping(_) => 0,
        };
        self.charge(TreeSize { nodes: 1, bytes }, node.at)?;
        if anchor > 0 {
            let size = tree_size(&node);
            self.charge(size, node.at)?;
            self.anchors.insert(anchor, (node.clone(), size));
        }
        self.insert(node)
    }

    fn charge(&mut self, size: TreeSize, at: Location) -> Result<(), ParseError> {
        self.total_size.nodes = self.total_size.nodes.saturating_add(size.nodes);
        self.total_size.bytes = self.total_size.bytes.saturating_add(size.bytes);
        if self.total_size.nodes > MAX_NODES || self.total_size.bytes > MAX_ALIASED_BYTES {
            let message = format!(
                "with its aliases expanded, the file has more than {MAX_NODES} values or \
                 {MAX_ALIASED_BYTES} bytes"
            );
            return Err(fail_at(at, message));
        }
        Ok(())
    }

    fn insert(&mut self, node: Node) -> Result<(), ParseError> {
        match self.stack.last_mut() {
            None => self.root = Some(node),
            Some(OpenCollection::Sequence { items, .. }) => items.push(node),
            Some(OpenCollection::Mapping {
                entries,
                key,
                seen,
                merges,
                ..
            }) => {
                let Some((name, at, plain)) = key.take() else {
                    return Err(fail_at(node.at, "expected a key, found an alias"));
                };
                if plain && name == "<<" {
                    merges.push(node);
                    return Ok(());
                }
                if let Some(first) = seen.insert(name.clone(), at.line) {
                    let message = format!("duplicate key {name:?}, first defined on line {first}");
                    return Err(fail_at(at, message));
                }
                entries.push(Entry {
                    key: name,
                    at,
                    value: node,
                });
            }
        }
        Ok(())
    }
}

fn directive(tag: Option<&Tag>, at: Location) -> Result<Directive, ParseError> {
    let Some(tag) = tag else {
        return Ok(Directive::Merge);
    };
    match (tag.handle.as_str(), tag.suffix.as_str()) {
        ("!", "reset") => Ok(Directive::Reset),
        ("!", "override") => Ok(Directive::Override),
        _ if tag.is_yaml_core_schema() => Ok(Directive::Merge),
        (handle, suffix) => {
            let message = format!("unknown tag {handle}{suffix}; expected !reset or !override");
            Err(fail_at(at, message))
        }
    }
}

/// Applies `<<` merge keys. The mapping's own keys win, then earlier sources over later ones.
fn merge_keys(mut entries: Vec<Entry>, merges: Vec<Node>) -> Result<Vec<Entry>, ParseError> {
    if merges.is_empty() {
        return Ok(entries);
    }
    let mut present: BTreeSet<String> = entries.iter().map(|entry| entry.key.clone()).collect();
    for source in merges {
        let sources = match source.value {
            Value::Sequence(items) => items,
            Value::Mapping(_) | Value::Scalar(_) => vec![source],
        };
        for source in sources {
            let at = source.at;
            let Value::Mapping(inherited) = source.value else {
                return Err(ParseError {
                    at,
                    message: format!(
                        "expected a mapping or a list of mappings after <<, found {}",
                        source.kind()
                    ),
                });
            };
            for entry in inherited {
                if present.insert(entry.key.clone()) {
                    entries.push(entry);
                }
            }
        }
    }
    Ok(entries)
}

pub(crate) fn tree_size(node: &Node) -> TreeSize {
    let mut size = TreeSize { nodes: 1, bytes: 0 };
    let mut add = |child: &Node| {
        let inner = tree_size(child);
        size.nodes += inner.nodes;
        size.bytes += inner.bytes;
    };
    match &node.value {
        Value::Scalar(scalar) => size.bytes += scalar.text.len(),
        Value::Sequence(items) => items.iter().for_each(&mut add),
        Value::Mapping(entries) => entries.iter().for_each(|entry| add(&entry.value)),
    }
    size
}

fn tree_depth(node: &Node) -> usize {
    let deepest = match &node.value {
        Value::Scalar(_) => return 0,
        Value::Sequence(items) => items.iter().map(tree_depth).max(),
        Value::Mapping(entries) => entries.iter().map(|entry| tree_depth(&entry.value)).max(),
    };
    1 + deepest.unwrap_or(0)
}
