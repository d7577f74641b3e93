//! A list of objects of one kind, and the flags shared by all list commands.
//!
//! Columns use Docker's JSON keys and table headers. Templates refer to the keys.

use super::{Format, Template, one_line, table::layout, template::show};
use anyhow::Result;
use serde_json::{Map, Value};

/// A column, with its key for templates and JSON and its header for tables.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Column {
    pub(crate) key: &'static str,
    pub(crate) header: &'static str,
    /// Whether the column is part of the default table.
    pub(crate) is_default: bool,
}

impl Column {
    pub(crate) const fn new(key: &'static str, header: &'static str) -> Self {
        Self {
            key,
            header,
            is_default: true,
        }
    }

    pub(crate) const fn hidden(key: &'static str, header: &'static str) -> Self {
        Self {
            key,
            header,
            is_default: false,
        }
    }
}

// The output flags of list commands.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct ListArgs {
    /// Output format: `table`, `json` (one object per line), or a template such as '{{.Name}}' or 'table
    /// {{.ID}}\t{{.Name}}'
    #[arg(long, value_name = "FORMAT")]
    pub(crate) format: Option<Format>,
    /// Only display IDs (or names, for objects without an ID)
    #[arg(short, long)]
    pub(crate) quiet: bool,
}

/// Rows of values in column order. `-q` prints the first column.
#[derive(Clone, Debug)]
pub(crate) struct Listing {
    columns: &'static [Column],
    rows: Vec<Vec<Value>>,
}

impl Listing {
    pub(crate) fn new(columns: &'static [Column]) -> Self {
        Self {
            columns,
            rows: Vec::new(),
        }
    }

    pub(crate) fn push(&mut self, row: Vec<Value>) {
        assert_eq!(row.len(), self.columns.len(), "a row needs one value per column");
        self.rows.push(row);
    }

    pub(crate) fn render(&self, args: &ListArgs) -> Result<String> {
        if args.quiet {
            let ids = self.rows.iter().map(|row| one_line(&show(&row[0])) + "\n");
            return Ok(ids.collect());
        }
        match args.format.as_ref().unwrap_or(&Format::Table) {
            Format::Table => Ok(self.table()),
            Format::Json => Ok(self
                .rows
                .iter()
                .map(|row| format!("{}\n", self.object(row)))
                .collect()),
            Format::CustomTable(template) => {
                let headers = self.columns.iter().map(|column| column.header.into()).collect();
                let mut lines = vec![template.render_header(&self.owned_object(headers))?];
                for row in &self.rows {
                    lines.push(
                        template.render_row(&self.owned_object(row.iter().map(sanitize_cell).collect()))?,
                    );
                }
                Ok(layout(&lines))
            }
            Format::Template(template) => {
                let lines = self.render_rows(template)?;
                Ok(lines.into_iter().map(|line| line + "\n").collect())
            }
        }
    }

    fn render_rows(&self, template: &Template) -> Result<Vec<String>> {
        self.rows
            .iter()
            .map(|row| template.render_row(&self.object(row)))
            .collect()
    }

    fn table(&self) -> String {
        let join_default = |cells: Vec<String>| -> String {
            let cells = cells.into_iter().zip(self.columns);
            let cells: Vec<_> = cells
                .filter(|(_, column)| column.is_default)
                .map(|(cell, _)| cell)
                .collect();
            cells.join("\t")
        };
        let headers = self
            .columns
            .iter()
            .map(|column| column.header.to_owned())
            .collect();
        let mut lines = vec![join_default(headers)];
        for row in &self.rows {
            // Escape before the layout: a tab in a value would start a new column, and escaping changes the
            // width.
            lines.push(join_default(
                row.iter().map(|cell| one_line(&show(cell))).collect(),
            ));
        }
        layout(&lines)
    }

    fn object(&self, row: &[Value]) -> Value {
        self.owned_object(row.to_vec())
    }

    fn owned_object(&self, row: Vec<Value>) -> Value {
        let keys = self.columns.iter().map(|column| column.key.to_owned());
        Value::Object(keys.zip(row).collect::<Map<_, _>>())
    }
}

/// Returns the value with each of its strings reduced to one line.
fn sanitize_cell(value: &Value) -> Value {
    match value {
        Value::String(text) => one_line(text).into(),
        Value::Array(items) => items.iter().map(sanitize_cell).collect(),
        Value::Object(map) => map
            .iter()
            .map(|(key, value)| (one_line(key), sanitize_cell(value)))
            .collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) => value.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COLUMNS: &[Column] = &[
        Column::new("ID", "ID"),
        Column::new("Name", "NAME"),
        Column::hidden("Pid", "PID"),
    ];

    fn render(format: Option<&str>, quiet: bool) -> String {
        let mut listing = Listing::new(COLUMNS);
        listing.push(vec!["abc".into(), "web".into(), 17.into()]);
        listing.push(vec!["def".into(), "".into(), Value::Null]);
        let format = format.map(|text| text.parse().unwrap());
        listing
            .render(&ListArgs { format, quiet })
            .unwrap_or_else(|error| error.to_string())
    }

    #[test]
    fn cells_are_escaped_in_tables_only() {
        let mut listing = Listing::new(COLUMNS);
        listing.push(vec![
            "a\nb\tc".into(),
            "\u{1b}[2J".into(),
            serde_json::json!({"k\n": ["v\n"]}),
        ]);
        for (format, expect) in [
            ("table", "ID        NAME\na b c     \\u001b[2J\n"),
            (
                "table {{.ID}}\\t{{.Name}}\\t{{.Pid}}",
                "ID        NAME        PID\na b c     \\u001b[2J   map[k :[v ]]\n",
            ),
            ("{{.ID}}", "a\nb\tc\n"),
        ] {
            let args = ListArgs {
                format: Some(format.parse().unwrap()),
                quiet: false,
            };
            assert_eq!(listing.render(&args).unwrap(), expect);
        }
    }

    #[test]
    fn renders_all_formats() {
        for (format, quiet, expect) in [
            (None, false, "ID        NAME\nabc       web\ndef\n"),
            (Some("table"), false, "ID        NAME\nabc       web\ndef\n"),
            (None, true, "abc\ndef\n"),
            (
                Some("json"),
                false,
                "{\"ID\":\"abc\",\"Name\":\"web\",\"Pid\":17}\n{\"ID\":\"def\",\"Name\":\"\",\"Pid\":null}\n",
            ),
            (Some("{{.ID}} {{.Pid}}"), false, "abc 17\ndef <no value>\n"),
            (
                Some("table {{.Name}}\\t{{.ID}}"),
                false,
                "NAME      ID\nweb       abc\n          def\n",
            ),
            (
                Some("{{.Nmae}}"),
                false,
                "no field .Nmae here; there are .ID .Name .Pid",
            ),
        ] {
            assert_eq!(render(format, quiet), expect, "{format:?}");
        }
    }
}
