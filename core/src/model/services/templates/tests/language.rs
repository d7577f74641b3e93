//! Tests of Go's template actions (conditions, loops, variables, pipes and functions) and of their limits.

use super::context;
use crate::model::templates::ParseMode;
use proptest::prelude::*;

#[test]
fn actions_behave_like_go() {
    for (text, expect) in [
        ("{{if eq .Task.Slot \"3\"}}main{{else}}other{{end}}", "main"),
        (
            "{{if lt 2 1}}a{{else if ne .Service.Name \"x\"}}b{{else}}c{{end}}",
            "b",
        ),
        (
            "{{if and (eq .Task.Slot \"3\") (or (lt 1 2) false)}}y{{end}}",
            "y",
        ),
        (
            "{{range $k, $v := .Service.Labels}}{{$k}}={{$v}};{{end}}",
            "a.b=c;d=e;",
        ),
        ("{{range .Service.Labels}}[{{.}}]{{else}}none{{end}}", "[c][e]"),
        ("{{range 3}}{{if eq . 1}}{{continue}}{{end}}{{.}}{{end}}", "02"),
        ("{{range 9}}{{if gt . 1}}{{break}}{{end}}{{.}}{{end}}", "01"),
        ("{{range 0}}x{{else}}none{{end}}", "none"),
        ("{{with .Service}}{{.Name}}-{{$.Task.Slot}}{{end}}", "web-3"),
        (
            "{{with .Service.Labels.x}}{{.}}{{else with .Service.Labels.d}}{{.}}!{{end}}",
            "e!",
        ),
        ("{{$x := 1}}{{if true}}{{$x = 2}}{{$y := 5}}{{end}}{{$x}}", "2"),
        ("a \n {{- /* a comment */ -}} \n b", "ab"),
        (
            "{{.Task.Slot | printf \"%03s|%-4s|%q\" \"x\" \"y\"}}",
            "00x|y   |\"3\"",
        ),
        (
            "{{printf \"%05d %+d %x %X %t %v %c %%\" -42 1 255 \"z\" true 7 65}}",
            "-0042 +1 ff 7A true 7 A %",
        ),
        ("{{printf \"%.2s\" \"äöü\"}}", "äö"),
        (
            "{{and .Task.Slot \"\" 5}}|{{or \"\" .Task.Slot}}|{{not \"\"}}",
            "|3|true",
        ),
        (
            "{{len .Service.Name}} {{index \"ab\" 1}} {{slice .Service.Name 1 9}}",
            "3 98 eb",
        ),
        ("{{join \"-\" .Service.Name .Task.Slot}}", "web-3"),
        ("{{print 1 2 \"a\" 3}} {{println 1 \"b\"}}", "1 2a3 1 b\n"),
        (
            "{{html \"<a&b>\"}} {{urlquery \"a b/ü\"}} {{js \"it's\"}}",
            "&lt;a&amp;b&gt; a+b%2F%C3%BC it\\'s",
        ),
        ("{{\"\\x41\\u00fc\\n\"}}{{-3}}", "Aü\n-3"),
    ] {
        assert_eq!(
            context().expand(text, ParseMode::Strict).as_deref(),
            Ok(expect),
            "{text}"
        );
    }
}

#[test]
fn rejects_errors_in_all_branches() {
    for (text, expect) in [
        (
            "a\nb {{if false}}{{.Task.Nme}}{{end}}",
            "line 2: {{.Task.Nme}}: unknown template field",
        ),
        (
            "{{if .Task.Slot}}a",
            "{{if .Task.Slot}}: the block has no {{end}}",
        ),
        ("{{end}}", "no matching block"),
        (
            "{{if true}}{{else}}{{else}}{{end}}",
            "the block already has an else",
        ),
        (
            "{{eq .Task.Slot 1}}",
            "eq compares text with a number; quote strings, as in \"1\"",
        ),
        ("{{.Service}}", "unknown template field"),
        (
            "{{upper .Task.ID}}",
            "unknown function upper; expected one of and, or",
        ),
        ("{{secret \"a\"}}", "unknown function secret"),
        ("{{$x}}", "undefined variable $x"),
        ("{{range 2}}{{$x := .}}{{end}}{{$x}}", "undefined variable $x"),
        ("{{break}}", "not inside a range"),
        ("{{template \"x\"}}", "nested templates are not supported"),
        ("{{len}}", "len takes 1 values, found 0"),
        ("{{(len \"a\"}}", "unclosed parenthesis"),
        ("{{1.5}}", "expected a whole number"),
        ("{{printf \"%d\" \"a\"}}", "%d does not fit its value"),
        ("{{printf \"%s\"}}", "more verbs than values"),
        ("{{1 | 2}}", "2 is not a function and takes no arguments"),
        (
            "{{range .Task.Slot}}{{end}}",
            "range expects labels or a number, found text",
        ),
        ("{{range 100000000}}{{end}}", "too many loop iterations"),
        ("{{range 1000000}}aaaaaaaaaa{{end}}", "expected at most 1000 KiB"),
        ("{{\"abc}}", "unclosed action"),
    ] {
        let found = context().expand(text, ParseMode::Strict);
        assert!(
            found.as_ref().is_err_and(|error| error.contains(expect)),
            "{text}: {found:?}"
        );
    }
    let deep = format!("{}{}", "{{if true}}".repeat(51), "{{end}}".repeat(51));
    assert!(
        context()
            .expand(&deep, ParseMode::Strict)
            .unwrap_err()
            .contains("more than 50")
    );
    let brackets = format!("{{{{{}1{}}}}}", "(".repeat(100_000), ")".repeat(100_000));
    assert!(
        context()
            .expand(&brackets, ParseMode::Strict)
            .unwrap_err()
            .contains("more than 50")
    );
    let many = "{{1}}".repeat(20_001);
    assert!(
        context()
            .expand(&many, ParseMode::Strict)
            .unwrap_err()
            .contains("at most 20000 actions")
    );
}

#[test]
fn keeps_foreign_blocks_in_environment() {
    for (text, expect) in [
        (
            "{{if .Values.x}}{{.Task.Slot}}{{else}}b{{end}}",
            "{{if .Values.x}}3{{else}}b{{end}}",
        ),
        (
            "{{if eq .Task.Slot \"3\"}}{{if .X}}a{{else}}b{{end}}{{else}}c{{end}}!",
            "{{if .X}}a{{else}}b{{end}}!",
        ),
        (
            "{{range $k, $v := .Service.Labels}}{{$k}} {{end}}{{range .Containers}}{{.Name}}{{end}}",
            "a.b d {{range .Containers}}{{.Name}}{{end}}",
        ),
        (
            "{{ json . }} {{/* c */}} {{end}}",
            "{{ json . }} {{/* c */}} {{end}}",
        ),
        ("{{ toLower .Node.Hostname }}", "{{ toLower .Node.Hostname }}"),
    ] {
        assert_eq!(
            context().expand(text, ParseMode::Lenient).as_deref(),
            Ok(expect),
            "{text}"
        );
    }
    for text in ["{{.Task.X}}", "{{.Task.Slot | foo}}", "{{if .Task.Slot}}a"] {
        assert!(context().expand(text, ParseMode::Lenient).is_err(), "{text}");
    }
}

/// Valid and invalid template fragments.
const PIECES: [&str; 48] = [
    "{{",
    "}}",
    "{{-",
    "-}}",
    " ",
    "\n",
    "a",
    "é",
    ".",
    ".Task.Slot",
    ".Service.Labels",
    ".Service",
    ".x",
    "$",
    "$x",
    "$y",
    " := ",
    " = ",
    ", ",
    "|",
    "(",
    ")",
    "\"",
    "\"a\"",
    "`",
    "\\",
    "1",
    "-2",
    "99999999999999999999",
    "0x",
    "if ",
    "else",
    "end",
    "range ",
    "with ",
    "break",
    "continue",
    "eq ",
    "printf ",
    "\"%5s%-3d%q\" ",
    "index ",
    "slice ",
    "len ",
    "and ",
    "/*",
    "*/",
    "{{end}}",
    "{{range $x, $y := .Service.Labels}}",
];

proptest! {
    #[test]
    fn any_text_is_filled_in_or_refused(picks in prop::collection::vec(0..PIECES.len(), 0..40), tail in ".{0,20}") {
        let text: String = picks.into_iter().map(|pick| PIECES[pick]).chain([tail.as_str()]).collect();
        for mode in [ParseMode::Lenient, ParseMode::Strict, ParseMode::Payload] {
            let expanded = context().expand(&text, mode);
            if !text.contains("{{") {
                prop_assert_eq!(expanded.as_deref(), Ok(text.as_str()));
            }
        }
    }
}
