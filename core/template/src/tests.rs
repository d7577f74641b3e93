//! Tests of the engine with a minimal host. `core` and `cli` test it with their own data and functions.

use super::*;
use proptest::prelude::*;
use std::fmt;

/// The host and its only object, which has the fields `Name` and `Self`, and two entries.
#[derive(Clone, Debug)]
struct Thing;

impl fmt::Display for Thing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("thing")
    }
}

impl Object for Thing {
    fn is_empty(&self) -> bool {
        false
    }

    fn size(&self) -> usize {
        0
    }
}

type TestValue<'v> = Value<'v, Thing>;

impl<'v> Host<'v> for Thing {
    type Object = Self;

    fn root(&self) -> TestValue<'v> {
        Value::Object(Self)
    }

    fn field(&self, value: TestValue<'v>, path: &[String]) -> Result<TestValue<'v>, String> {
        Ok(path
            .iter()
            .fold(value, |value, name| match (value, name.as_str()) {
                (Value::Object(_), "Name") => "web".into(),
                (value, "Self") => value,
                _ => Value::Nil,
            }))
    }

    fn entries(&self, _: TestValue<'v>) -> Result<Entries<'v, Self>, String> {
        Ok(Box::new(
            [("a".into(), Value::Int(1)), ("b".into(), Value::Int(2))].into_iter(),
        ))
    }

    fn call(&self, function: &str, arguments: &[TestValue<'v>]) -> Result<TestValue<'v>, String> {
        match function {
            "count" => Ok(Value::from_usize(arguments.len())),
            _ => call_builtin(function, arguments),
        }
    }

    fn call_method(
        &self,
        receiver: &TestValue<'v>,
        name: &str,
        arguments: &[TestValue<'v>],
    ) -> Result<TestValue<'v>, String> {
        Ok(format!("{}.{name}/{}", receiver.to_text(), arguments.len()).into())
    }
}

const LIMITS: Limits = Limits {
    work: 1 << 16,
    output_bytes: 1 << 10,
};

fn render(text: &str, syntax: Syntax) -> Result<String, String> {
    let dialect = Dialect {
        syntax,
        functions: &["count"],
        keeps_foreign_actions: false,
    };
    let template = Template::parse(text, dialect, &Unchecked).map_err(|error| error.to_string())?;
    let mut limits = LIMITS;
    let out = template
        .render(&Thing, &mut limits)
        .map_err(|error| error.to_string())?;
    Ok(out.into_iter().map(char::from).collect())
}

#[test]
fn uses_the_values_and_functions_of_the_host() {
    for (text, expect) in [
        ("{{.}} {{.Self.Name}} {{.Other}}", "thing web <no value>"),
        (
            "{{range $k, $v := .}}{{$k}}{{$v}}{{.}}{{$.Name}} {{end}}",
            "a11web b22web ",
        ),
        ("{{range $v := .}}{{$v}}{{end}}", "12"),
        ("{{1 | count 2 3}}", "3"),
    ] {
        assert_eq!(render(text, Syntax::Basic).as_deref(), Ok(expect), "{text}");
    }
}

#[test]
fn only_extended_syntax_has_floats_nil_and_methods() {
    for (text, expect) in [
        (
            "{{1.50}} {{-2.}} {{lt 1 1.5}} {{printf \"%06.2f\" -1.5}}",
            "1.5 -2 true -01.50",
        ),
        ("{{not nil}}", "true"),
        (
            "{{(or 0 .).Self.Name}} {{count (.).Name}} {{count (.) .Name}}",
            "web 1 2",
        ),
        ("{{.Echo 1}} {{1 | .Name.Echo 2}}", "thing.Echo/1 web.Echo/2"),
        ("{{print count}}", "0"),
        ("{{\"a\nb\"}}", "a\nb"),
    ] {
        assert_eq!(render(text, Syntax::Extended).as_deref(), Ok(expect), "{text}");
        assert!(render(text, Syntax::Basic).is_err(), "{text}");
    }
}

#[test]
fn break_and_continue_in_else_of_inner_range() {
    for (keyword, expect) in [("continue", "0a1a"), ("break", "0ac1ac")] {
        let text = "{{range 2}}{{.}}{{range 0}}{{else}}a{{KEYWORD}}b{{end}}c{{end}}";
        let found = render(&text.replace("KEYWORD", keyword), Syntax::Basic);
        assert_eq!(found.as_deref(), Ok(expect), "{keyword}");
    }
}

#[test]
fn enforces_limits() {
    for (text, expect) in [
        (
            "{{range 2000}}{{end}}",
            "{{range 2000}}: the template exceeds its work limit",
        ),
        (
            "{{$x := \"a\"}}{{range 60}}{{$x = print $x $x}}{{end}}",
            "exceeds its work limit",
        ),
        ("a\n{{printf \"%600s%600s\" \"\" \"\"}}", "expected at most 1 KiB"),
    ] {
        let error = render(text, Syntax::Basic).unwrap_err();
        assert!(error.contains(expect), "{text}: {error}");
    }
}

/// Generates mostly valid templates with nested blocks, so that they reach the interpreter.
fn nested_template() -> impl Strategy<Value = String> {
    const VALUE: &str = r#"(\.|\$|\$x|\.Name|nil|-?[0-3]|1\.5|"[ä%sdf.1-]{0,4}"|\(or \.\)\.Name)"#;
    let call = format!(r"(and|or|not|eq|lt|len|index|slice|printf|js|count|\.Echo)( {VALUE}){{0,3}}");
    let pipeline = format!(r"(\$x :?= |\$y, \$x := )?({VALUE}|{call})( \| {call})?");
    let pipeline = prop::string::string_regex(&pipeline).unwrap().boxed();
    let leaf = prop_oneof![
        8 => pipeline.clone().prop_map(|pipeline| format!("{{{{{pipeline}}}}}")),
        1 => r"é |\{\{(break|continue)\}\}",
    ];
    leaf.prop_recursive(3, 12, 2, move |inner| {
        let body = prop::collection::vec(inner, 0..3).prop_map(|nodes| nodes.concat());
        ("if|with|range", pipeline.clone(), body.clone(), body).prop_map(
            |(keyword, pipeline, body, other)| {
                format!("{{{{{keyword} {pipeline}}}}}{body}{{{{else}}}}{other}{{{{end}}}}")
            },
        )
    })
}

proptest! {
    #[test]
    fn nested_templates_render_within_limits_or_fail(text in nested_template()) {
        let out = render(&format!("{{{{$x := 1}}}}{text}"), Syntax::Extended).unwrap_or_default();
        prop_assert!(out.chars().count() <= LIMITS.output_bytes);
    }

    #[test]
    fn arbitrary_actions_render_or_fail(action in r#"[-+ .$(),:=|"`\\/*xu019é\n{}]{0,12}"#) {
        for syntax in [Syntax::Basic, Syntax::Extended] {
            if let Ok(out) = render(&format!("a{{{{{action}}}}}"), syntax) {
                prop_assert!(out.starts_with('a'));
            }
        }
    }
}
