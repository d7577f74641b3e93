//! Tests of `--format` templates over JSON. `output/golden.rs` has further cases.

use super::*;
use crate::output::{Column, ListArgs, Listing};
use proptest::prelude::*;
use serde_json::json;

fn check(template: &str, expect: &str) {
    let value = json!({
        "ID": "abc", "Spec": {"Name": "web", "Labels": {"a.b": "c"}}, "Ports": [80, 443], "None": null,
        "Labels": "tier=front,x=y",
    });
    let got = match template.parse::<Template>() {
        Ok(template) => template.render(&value).unwrap_or_else(|error| error.to_string()),
        Err(error) => error,
    };
    assert_eq!(got, expect, "{template}");
}

#[test]
fn renders_fields_and_reports_errors() {
    for (template, expect) in [
        ("plain", "plain"),
        ("{{.ID}}", "abc"),
        ("{{ .Spec.Name }}\\t{{.ID}}", "web\tabc"),
        ("{{json .Spec}}", r#"{"Labels":{"a.b":"c"},"Name":"web"}"#),
        ("{{.Spec.Name | upper}}", "WEB"),
        ("{{upper (lower .ID)}}", "ABC"),
        ("{{title .ID}}", "Abc"),
        ("{{index .Spec.Labels \"a.b\"}}", "c"),
        ("{{index .Ports 1}}", "443"),
        ("{{join .Ports \",\"}}", "80,443"),
        ("{{len .Ports}}", "2"),
        ("{{.Label \"tier\"}}", "front"),
        ("{{range .Ports}}<{{.}}>{{end}}", "<80><443>"),
        ("{{range .None}}x{{else}}none{{end}}", "none"),
        ("{{if .None}}a{{else}}b{{end}}", "b"),
        ("{{if eq .ID \"abc\"}}yes{{end}}", "yes"),
        ("{{.Spec}}", "map[Labels:map[a.b:c] Name:web]"),
        ("{{.None}} {{.Spec.Missing}}", "<no value> <no value>"),
        (
            "{{.Missing}}",
            "no field .Missing here; there are .ID .Labels .None .Ports .Spec",
        ),
        (
            "{{if .Missing}}a{{end}}",
            "no field .Missing here; there are .ID .Labels .None .Ports .Spec",
        ),
        (
            "{{range .Ports}}<{{.Missing}}>{{end}}",
            "<<no value>><<no value>>",
        ),
        ("a {{- .ID -}} b", "aabcb"),
        ("{{.ID", "{{.ID: unclosed action: expected }}"),
        ("{{}}", "{{}}: expected a value, found none"),
        (
            "{{define \"a\"}}{{end}}",
            "{{define \"a\"}}: nested templates are not supported",
        ),
        ("{{range .Ports}}", "{{range .Ports}}: the block has no {{end}}"),
        ("{{end}}", "{{end}}: no matching block"),
        (
            "{{nope .ID}}",
            "{{nope .ID}}: unknown function nope; expected one of and, or, not, eq, ne, lt, le, gt, ge, len, \
             index, slice, print, printf, println, html, js, urlquery, json, split, join, title, lower, \
             upper, pad, truncate",
        ),
        ("{{$x}}", "{{$x}}: undefined variable $x"),
        ("{{.ID .Spec}}", "only a function takes arguments in a template"),
        ("{{\"x}}", "{{\"x}}: unclosed action: expected }}"),
        ("{{(.ID}}", "{{(.ID}}: unclosed parenthesis"),
        ("{{.ID)}}", "{{.ID)}}: ) is not expected here"),
        ("{{upper}}", "wrong number or types of arguments for upper"),
        ("{{pad .ID -1 0}}", "pad: expected 0 to 10000 spaces, found -1"),
        ("{{range .ID}}{{end}}", "range needs a list, found abc"),
        (
            "{{range .Ports}}{{$.Missing}}{{end}}",
            "no field .Missing here; there are .ID .Labels .None .Ports .Spec",
        ),
    ] {
        check(template, expect);
    }
}

#[test]
fn id_field_has_two_spellings() {
    let shown = |template: &str| {
        let network = json!({"Id": "abc", "Name": "front", "Stack": null});
        template.parse::<Template>().unwrap().render(&network).unwrap()
    };
    assert_eq!(shown("{{.ID}} {{.Id}}"), "abc abc");
    assert_eq!(shown("{{json .}}"), r#"{"Id":"abc","Name":"front"}"#);
}

fn container() -> Json {
    json!({
        "Name": "web", "Image": "nginx:1.27", "Args": ["-g", "daemon off;"], "Dns": null, "Load": 0.125,
        "State": {"ExitCode": 2, "Running": false},
        "Labels": {"a.b": "c", "tier": "front"},
        "Mounts": [{"Type": "bind", "Source": "/a"}, {"Type": "volume", "Source": "/b"}],
        "NetworkSettings": {"Ports": {"443/tcp": null, "80/tcp": [{"HostIp": "0.0.0.0", "HostPort": "8080"}]}},
    })
}

fn render_container(text: &str) -> String {
    text.parse::<Template>().unwrap().render(&container()).unwrap()
}

#[test]
fn renders_common_docker_formats() {
    for (text, expect) in [
        (
            "{{range $k, $v := .Labels}}{{$k}}={{$v}} {{end}}",
            "a.b=c tier=front ",
        ),
        (
            "{{range $p, $conf := .NetworkSettings.Ports}}{{$p}} -> {{(index $conf 0).HostPort}};{{end}}",
            "443/tcp -> <no value>;80/tcp -> 8080;",
        ),
        (
            "{{range $p, $conf := .NetworkSettings.Ports}}{{with $conf}}{{$p}}{{end}}{{end}}",
            "80/tcp",
        ),
        (
            r#"{{(index (index .NetworkSettings.Ports "80/tcp") 0).HostPort}}"#,
            "8080",
        ),
        (
            "{{range $i, $m := .Mounts}}{{if $i}},{{end}}{{$.Name}}:{{$m.Source}}{{end}}",
            "web:/a,web:/b",
        ),
        (
            r#"{{range .Mounts}}{{if eq .Type "bind" "tmpfs"}}{{continue}}{{end}}{{println .Source}}{{end}}"#,
            "/b\n",
        ),
        ("{{range .Args}}{{.}}{{break}}{{end}}", "-g"),
        (
            r#"{{printf "%-6s|%3d|%s|%v\n" .Name .State.ExitCode .State.ExitCode .Args}}"#,
            "web   |  2|2|[-g daemon off;]\n",
        ),
        (
            r#"{{.Name | printf "%.2s"}} {{printf "%.1f %q" .Load .Name}}"#,
            "we 0.1 \"web\"",
        ),
        ("{{if ne 0.0 .State.ExitCode}}{{.Name}}{{end}}", "web"),
        (
            "{{if .State.Running}}up{{else if gt .State.ExitCode 0}}failed{{else}}done{{end}}",
            "failed",
        ),
        (
            "{{and (lt .Load 1) (not .State.Running)}} {{eq .Dns nil}}",
            "true true",
        ),
        (
            r#"{{or .State.Health.Status "none"}} {{with .State.Health}}{{.Status}}{{else}}-{{end}}"#,
            "none -",
        ),
    ] {
        assert_eq!(render_container(text), expect, "{text}");
    }
}

#[test]
fn has_dockers_functions() {
    for (text, expect) in [
        (
            r#"{{.Label "tier"}} {{"a.b" | .Label}} {{range .Args}}{{$.Label "a.b"}}{{end}}"#,
            "front c cc",
        ),
        (r#"{{join .Args " , "}}|{{join .Dns ","}}"#, "-g , daemon off;|"),
        (
            r#"{{split .Image ":"}} {{index (split .Image ":") 1}} {{split "aä" ""}}"#,
            "[nginx 1.27] 1.27 [a ä]",
        ),
        (r#"<{{pad .Name 1 2}}><{{pad "" 1 2}}>"#, "< web  ><>"),
        (
            r#"{{truncate .Image 5}} {{truncate .Name 15}} {{truncate "äöü" 2}}"#,
            "nginx web äö",
        ),
        (
            "{{slice .Image 0 5}} {{slice .Args 1}} {{json (slice .Args 0 1)}}",
            r#"nginx [daemon off;] ["-g"]"#,
        ),
        (
            "{{$n := len .Mounts -}} \n {{$n}} {{urlquery .Image}}",
            "2 nginx%3A1.27",
        ),
    ] {
        assert_eq!(render_container(text), expect, "{text}");
    }
}

#[test]
fn absent_values_and_durations_print_as_in_docker() {
    let object = json!({"Labels": {"a": "b"}, "Spec": {"Delay": 90_000_000_000_u64, "Window": 0}});
    for (text, expect) in [
        (
            r#"<{{index .Labels "x"}}><{{index .Spec.Labels "x"}}> {{len .Spec.Env}}"#,
            "<><> 0",
        ),
        (
            r#"{{.Spec.Delay}} {{json .Spec.Delay}} {{printf "%d" .Spec.Delay}}"#,
            "1m30s 90000000000 90000000000",
        ),
        (
            "{{eq .Spec.Window 0}} {{gt .Spec.Delay 5}} {{if .Spec.Window}}set{{end}}",
            "true true ",
        ),
    ] {
        assert_eq!(
            text.parse::<Template>().unwrap().render(&object).unwrap(),
            expect,
            "{text}"
        );
    }
    let header = r#"{{.Label "com.example.build-date"}}"#.parse::<Template>().unwrap();
    assert_eq!(header.render_header(&object).unwrap(), "build date");
}

#[test]
fn table_headers_keep_their_titles() {
    const COLUMNS: &[Column] = &[
        Column::new("Image", "IMAGE"),
        Column::new("Pid", "PID"),
        Column::new("Ports", "PORTS"),
    ];
    let mut listing = Listing::new(COLUMNS);
    listing.push(vec!["nginx:1\t\u{1b}".into(), 17.into(), json!([80, 443])]);
    for (columns, expect) in [
        (
            "{{truncate .Image 3}} {{slice .Image 1 2}}",
            "IMAGE IMAGE\nngi g\n",
        ),
        (r#"{{index (split .Image ":") 1}}"#, "IMAGE\n1 \\u001b\n"),
        (r#"{{join (split .Image ":") "/"}}"#, "IMAGE\nnginx/1 \\u001b\n"),
        (
            r#"{{printf "%4d" .Pid}}\t{{join .Ports ","}}"#,
            " PID      PORTS\n  17      80,443\n",
        ),
        (
            "{{if gt .Pid 0}}{{range .Ports}}<{{.}}>{{end}}{{end}}",
            "<PORTS>\n<80><443>\n",
        ),
    ] {
        let args = ListArgs {
            format: Some(format!("table {columns}").parse().unwrap()),
            quiet: false,
        };
        assert_eq!(listing.render(&args).unwrap(), expect, "{columns}");
    }
}

proptest! {
    #[test]
    fn no_call_panics(
        function in "json|split|join|title|pad|truncate|len|index|slice|eq|lt|printf|and|html|\\.Label",
        arguments in r#"( (\.|\.Name|\.Args|\.Dns|\.Load|\.Labels|nil|-?[0-9]{1,18}|0\.5|"[ä%sdf.0-9]{0,5}"|\(split \.Name ""\))){0,4}"#,
    ) {
        let text = format!("{{{{{function}{arguments}}}}}");
        let template: Template = text.parse().unwrap();
        let row = template.render_row(&container());
        // If the template renders a row, it must also render the header.
        prop_assert!(template.render_header(&container()).is_ok() || row.is_err());
    }
}
