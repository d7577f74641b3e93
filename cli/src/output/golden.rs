//! Freezes the output of `--format` templates, which scripts depend on.
//!
//! After adding a template, `SHOAL_BLESS=1 cargo test -p shoal-cli golden` rewrites `cli/golden/formats.txt`.

use super::{Column, ListArgs, Listing, render_inspect};
use serde_json::{Value, json};
use std::path::Path;

/// Templates for an inspected object, one per line.
const INSPECT: &str = r#"plain }} text
{{.Id}} {{.ID}} {{ .Spec.Name }}\t{{.Count}}\n{{.Ready}}
{{.}}
{{json .}}
{{json.}}
{{len .}} {{range .}}x{{end}} {{index . "None"}}
{{.Spec}} {{.Ports}} {{.Empty}} {{.Mounts}}
{{json .Spec}} {{json .None}} {{json .Count}} {{json "<a>"}} {{json 1}} {{.Spec.Name | json | json}}
{{.Huge}} {{.Ratio}} {{json .Huge}} {{json .Ratio}} {{if .Ratio}}a{{end}} {{eq .Ratio "2.0"}}
{{.None}} {{.None.Deeper}} {{.Spec.Missing}} {{.Spec.Name.Deeper}} {{.Spec.Unset}}
{{.Missing}}
{{.Missing.Deeper}}
{{if .Missing}}a{{end}}
{{json .Missing}}
{{range .Empty}}{{else}}{{.Missing}}{{end}}
{{if .None}}{{.Missing}}{{upper}}{{.Id .Id}}{{end}}skipped
{{range .Ports}}<{{.}} {{.Missing}}>{{end}}
{{range .Mounts}}{{.}} {{.ID}} {{.Label "a"}} {{json .}};{{end}}
{{range .Spec.Labels}}[{{.}}]{{end}}
{{range .None}}x{{else}}none{{end}} {{range .Empty}}x{{else}}{{.Id}}{{end}}
{{if .None}}a{{else}}b{{end}}{{if .Empty}}a{{else}}b{{end}}{{if 0}}a{{else}}b{{end}}{{if .Spec}}a{{end}}
{{.Spec.Name|upper}} {{upper (lower .Id)}} {{title "two words"}} {{title "ßa"}} {{title ""}}
{{upper .None}} {{lower .Ports}} {{upper .Ready}}
{{index .Spec.Labels "a.b"}} {{index .Spec.Labels `x`}} {{index .Spec "Labels" "a.b"}} {{index .Ports}}
{{index .Ports 1}} {{index .Ports 2}} {{index .Ports -1}} {{index .Ports "0"}} {{index .Id 0}} {{index .None 0}}
{{index .Mounts 0 "Id"}} {{index .Mounts 0 "ID"}} {{"a.b" | index .Spec.Labels}}
{{join .Ports ","}} {{join .Empty ","}} {{join .Ports 0}} {{"-" | join .Ports}}
{{join .Ports "\n"}} {{join .Ports "\t"}} {{join .Ports `\t`}} {{join .Ports "\""}} {{join .Ports "\\"}}
{{len .Ports}} {{len .Spec}} {{len "äb"}} {{len .Count}}
{{println}}{{println .Id .Count .None .Ports}}{{len println}}
{{eq .Id "abc"}} {{eq .Count 3}} {{eq .Count "3"}} {{eq .Ready "true"}} {{eq .None "<no value>"}} {{eq .Ports .Ports}}
{{ne .Count "3"}} {{ne .None ""}} {{not .None}} {{not .Ports}} {{not (eq 1 2)}}
{{.Label "tier"}}|{{.Label "x"}}|{{.Label "missing"}}|{{.Label "tier" | upper}}|{{upper (.Label "tier")}}
a {{- .Id -}} b {{/* comment */}} c {{- /* comment */ -}} d {{-3}} {{010}}
{{.Spec.}} {{..Id}} {{.Id\t}} {{(.Id)}}
{{.Text}} {{json .Text}}"#;

/// Formats for a list, one per line.
const LIST: &str = r#"{{.ID}} {{.Name}} {{.Pid}}
{{.}}
{{json .}}
{{.Nmae}}
{{.Name.Deeper}}
{{.Pid.Deeper}}
{{.Label "tier"}}
{{range .Ports}}{{.}}{{.Missing}} {{else}}none{{end}}
{{join .Ports ","}} {{len .Ports}}
table {{.ID}}\t{{.Name}}\t{{.Pid}}\t{{.Ports}}
table   {{.ID}}: {{.Name}}
table {{.Nmae}}
table {{lower .Name}}\t{{title .ID}}\t{{json .Name}}\t{{len .Name}}
table {{.ID}}\t{{.Label "tier"}}\t{{index .Ports 0}}
table {{if .Pid}}{{.Pid}}{{else}}-{{end}}\t{{if eq .ID "abc"}}*{{end}}\t{{.ID}}
table {{json .}}"#;

const COLUMNS: &[Column] = &[
    Column::new("ID", "ID"),
    Column::new("Name", "NAME"),
    Column::hidden("Pid", "PID"),
    Column::hidden("Labels", "LABELS"),
    Column::hidden("Ports", "PORTS"),
];

fn inspect(format: &str) -> anyhow::Result<String> {
    let object = json!({
        "Id": "abc", "Count": 3, "Huge": u64::MAX, "Ratio": 2.0, "Ready": true, "None": null,
        "Spec": {"Name": "web", "Labels": {"a.b": "c", "d": "e"}, "Unset": null},
        "Ports": [80, 443], "Empty": [], "Labels": "tier=front,x=y=z", "Text": "a\n\u{1b}[2J",
        "Mounts": [{"Id": "m", "Labels": {"a": "b"}, "Unset": null}],
    });
    render_inspect(&[object], Some(&format.parse().unwrap()))
}

fn list(format: &str) -> anyhow::Result<String> {
    let mut listing = Listing::new(COLUMNS);
    for row in [
        json!(["abc", "Web", 17, "tier=front", [80, 443]]),
        json!(["def", "a\tb\n\u{1b}[2J", null, "", []]),
    ] {
        listing.push(serde_json::from_value::<Vec<Value>>(row).unwrap());
    }
    listing.render(&ListArgs {
        format: Some(format.parse().unwrap()),
        quiet: false,
    })
}

#[test]
fn formats_match_golden_file() {
    let inspected = INSPECT.lines().map(|format| ("inspect", format, inspect(format)));
    let listed = LIST.lines().map(|format| ("ls", format, list(format)));
    let found: String = inspected
        .chain(listed)
        .map(|(command, format, output)| match output {
            Ok(output) => format!("{command} {format}\n    {output:?}\n"),
            Err(error) => format!("{command} {format}\n    error: {error}\n"),
        })
        .collect();
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden/formats.txt");
    if std::env::var_os("SHOAL_BLESS").is_some() {
        std::fs::write(&path, &found).unwrap();
    }
    let expected = std::fs::read_to_string(&path).unwrap();
    for (found, expected) in found.lines().zip(expected.lines()) {
        assert_eq!(found, expected);
    }
    assert_eq!(found.lines().count(), expected.lines().count());
}
