//! Golden tests, and property tests that no input causes a panic or unbounded output.
//!
//! `golden/NAME.yaml` is loaded, on top of `NAME.base.yaml` if it exists, and compared with
//! `golden/NAME.expect`. Regenerate the expectations with `SHOAL_BLESS=1 cargo test -p shoal-compose`.

mod large;
mod project;
mod proxies;
mod short_syntax;

use crate::{Diagnostic, FileError, Files, Loaded, Options, SourceFile, load};
use proptest::prelude::*;
use serde_json::Value;
use shoal_core::model::{NetworkSpec, RestartCondition, ServiceSpec, StackNetwork, StackSpec};
use std::{collections::BTreeMap, fmt::Write as _, fs, path::PathBuf};

struct FakeFiles(BTreeMap<&'static str, &'static str>);

impl Files for FakeFiles {
    fn read(&mut self, path: &str) -> Result<Vec<u8>, FileError> {
        match self.0.get(path) {
            Some(text) => Ok(text.as_bytes().to_vec()),
            None => Err(FileError::NotFound),
        }
    }
}

const COMMON: &str = "services:
  web:
    extends: {service: base, file: deeper/base.yaml}
    env_file: common.env
    volumes: [./site:/site]
  base: {image: base, volumes: [{type: bind, source: here, target: /here}]}
  circle: {extends: circle}
";
const DEEPER: &str = "services: {base: {image: deeper, command: [a], volumes: ['./deep:/deep']}}";

fn files() -> FakeFiles {
    FakeFiles(BTreeMap::from([
        ("/project/.env", "FROM_DOTENV=dot\nFROM_CALLER=lost\n"),
        ("/project/a.env", "A=a\nB=\"b ${FROM_DOTENV}\"\n"),
        ("/project/raw.env", "R=\"raw\" $X\n"),
        ("/project/broken.env", "OK=1\nNOT OK=2\n"),
        ("/project/dollar.env", "PASSWORD=ab$cd\nQUOTED='ab$cd'\n"),
        ("/project/key", "opens\n"),
        ("/dev/null", ""),
        ("/project/shared/common.yaml", COMMON),
        ("/project/shared/common.env", "COMMON=yes\n"),
        ("/project/shared/deeper/base.yaml", DEEPER),
        (
            "/project/shared/compose.yaml",
            "services: {db: {image: \"db:${TAG}\", volumes: [./data:/data, named:/named], secrets: [pass], environment: [TAG]}}\n\
             volumes: {named: }\nsecrets: {pass: {file: pass.txt}}\n",
        ),
        ("/project/shared/.env", "TAG=shared\nFROM_CALLER=lost\n"),
        ("/project/shared/pass.txt", "pass"),
        ("/project/shared/circle.yaml", "include: [../shared/circle2.yaml]"),
        ("/project/shared/circle2.yaml", "include: [circle.yaml]"),
        (
            "/project/other/one.yaml",
            "services: {cache: {image: \"one:$TAG\", env_file: vars.env}}",
        ),
        (
            "/project/other/two.yaml",
            "services: {cache: {image: \"two:$TAG$FROM_CALLER\"}}",
        ),
        ("/project/other/vars.env", "TAG=vars\n"),
        ("/project/log.json", "{ \"defaultAction\": \"SCMP_ACT_LOG\" }\n"),
        (
            "/project/other/log.json",
            "{\"defaultAction\": \"SCMP_ACT_ALLOW\"}",
        ),
        (
            "/project/other/filtered.yaml",
            "services: {base: {image: x, security_opt: [seccomp=log.json]}}",
        ),
    ]))
}

fn options(name: &str, texts: Vec<(String, String)>) -> Options {
    let sources = texts.into_iter().map(|(name, text)| SourceFile {
        name,
        bytes: text.into_bytes(),
    });
    Options {
        files: sources.collect(),
        project_dir: "/project".to_owned(),
        name: (!matches!(name, "full" | "override" | "refused" | "checked")).then(|| "app".to_owned()),
        environment: BTreeMap::from([
            ("FROM_CALLER".to_owned(), "caller".to_owned()),
            ("HOME".to_owned(), "/home/me".to_owned()),
        ]),
        ..Options::default()
    }
}

fn directory() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("golden")
}

fn load_golden(name: &str) -> Loaded {
    let mut texts = Vec::new();
    for file in [format!("{name}.base.yaml"), format!("{name}.yaml")] {
        if let Ok(text) = fs::read_to_string(directory().join(&file)) {
            texts.push((file, text));
        }
    }
    load(&options(name, texts), &mut files())
}

/// Removes null, false and empty values, so that a golden file shows only what the Compose file set.
fn prune(value: Value) -> Option<Value> {
    match value {
        Value::Null | Value::Bool(false) => None,
        Value::Object(map) => {
            let kept: serde_json::Map<_, _> = map
                .into_iter()
                .filter_map(|(key, value)| Some((key, prune(value)?)))
                .collect();
            (!kept.is_empty()).then_some(Value::Object(kept))
        }
        Value::Array(items) => (!items.is_empty()).then(|| {
            Value::Array(
                items
                    .into_iter()
                    .map(|item| prune(item).unwrap_or_default())
                    .collect(),
            )
        }),
        other => Some(other),
    }
}

/// Returns the stack as JSON without default values, so that a new field changes only the files that set it.
fn stack_json(stack: &StackSpec) -> Value {
    let mut json = pruned(stack);
    let service = pruned(ServiceSpec::default());
    let network = pruned(StackNetwork::Own(NetworkSpec::default()));
    for (section, default) in [("services", service), ("networks", network)] {
        let items = json.get_mut(section).and_then(Value::as_object_mut);
        for item in items.into_iter().flat_map(|items| items.values_mut()) {
            remove_defaults(item, &default);
        }
    }
    json
}

/// Removes the fields that have the same value in `default`, at any depth.
fn remove_defaults(value: &mut Value, default: &Value) {
    if let Value::Object(fields) = value {
        // `Own` names a variant. Keep it even if the whole network is the default.
        fields.retain(|key, field| key == "Own" || *field != default[key]);
        for (key, field) in fields {
            remove_defaults(field, &default[key]);
        }
    }
}

fn pruned(value: impl serde::Serialize) -> Value {
    prune(serde_json::to_value(value).unwrap()).unwrap_or_default()
}

fn show(loaded: &Loaded) -> String {
    let mut out = String::new();
    for diagnostic in &loaded.diagnostics {
        writeln!(out, "{diagnostic}").unwrap();
    }
    if let Some(stack) = &loaded.stack {
        let json = stack_json(stack);
        writeln!(out, "{}", serde_json::to_string_pretty(&json).unwrap()).unwrap();
        for (service, build) in &loaded.builds {
            writeln!(out, "{service}: {build:#?}").unwrap();
        }
        for image in &loaded.never_pulled {
            writeln!(out, "never pulled: {image}").unwrap();
        }
        writeln!(out, "---\n{}", loaded.merged).unwrap();
    }
    out
}

#[test]
fn golden_files() {
    let mut names: Vec<String> = fs::read_dir(directory())
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .filter_map(|name| name.strip_suffix(".yaml").map(str::to_owned))
        .filter(|name| !name.ends_with(".base"))
        .collect();
    names.sort();
    assert!(names.len() > 10);
    let mut failed = Vec::new();
    for name in names {
        let shown = show(&load_golden(&name));
        let path = directory().join(format!("{name}.expect"));
        if std::env::var_os("SHOAL_BLESS").is_some() {
            fs::write(&path, &shown).unwrap();
        } else if fs::read_to_string(&path).unwrap_or_default() != shown {
            failed.push(format!("{name} now gives:\n{shown}"));
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

struct Disk;

impl Files for Disk {
    fn read(&mut self, path: &str) -> Result<Vec<u8>, FileError> {
        fs::read(path).map_err(|error| match error.kind() {
            std::io::ErrorKind::NotFound => FileError::NotFound,
            _ => FileError::Unreadable(error.to_string()),
        })
    }
}

#[test]
fn examples_load_without_diagnostics() {
    let examples = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../compose-examples");
    let mut read = 0;
    for entry in fs::read_dir(examples).unwrap() {
        let dir = entry.unwrap().path();
        let Ok(bytes) = fs::read(dir.join("compose.yaml")) else {
            continue;
        };
        let options = Options {
            files: vec![SourceFile {
                name: dir.display().to_string(),
                bytes,
            }],
            project_dir: dir.to_str().unwrap().to_owned(),
            ..Options::default()
        };
        let loaded = load(&options, &mut Disk);
        assert_eq!(loaded.diagnostics, []);
        assert!(loaded.stack.unwrap().services.len() > 1);
        read += 1;
    }
    assert!(read >= 9);
}

pub(crate) fn load_text(text: &str) -> Loaded {
    let texts = vec![("compose.yaml".to_owned(), text.to_owned())];
    load(&options("any", texts), &mut files())
}

#[test]
fn rendered_yaml_round_trips() {
    for name in [
        "backups",
        "full",
        "v3",
        "override",
        "merge",
        "envfile",
        "networks",
        "ports",
        "v3-networks",
        "payloads",
        "dependencies",
        "extends",
        "include",
        "host",
        "storage",
        "brackets",
        "dollars",
        "update",
    ] {
        let first = load_golden(name);
        let again = vec![("again".to_owned(), first.merged.clone())];
        let second = load(&options(name, again), &mut files());
        assert_eq!(second.stack, first.stack, "{name}\n{:?}", second.diagnostics);
        assert_eq!(second.merged, first.merged, "{name}");
    }
}

#[test]
fn strict_makes_warnings_errors() {
    let text = "services: {web: {image: a, cgroup_parent: /own}}";
    let texts = vec![("compose.yaml".to_owned(), text.to_owned())];
    let lenient = load(&options("any", texts.clone()), &mut files());
    assert!(lenient.stack.is_some());
    let strict = Options {
        strict: true,
        ..options("any", texts)
    };
    let strict = load(&strict, &mut files());
    assert!(strict.stack.is_none());
    let messages: Vec<_> = strict.diagnostics.iter().map(Diagnostic::to_string).collect();
    let expect = "compose.yaml:1:28: error: services.web.cgroup_parent: ignored: every container gets its own \
         cgroup under the node's";
    assert_eq!(messages, [expect]);
}

#[test]
fn strict_accepts_notes() {
    let text = fs::read_to_string(directory().join("as-docker.yaml")).unwrap();
    let strict = Options {
        strict: true,
        ..options("any", vec![("compose.yaml".to_owned(), text)])
    };
    let loaded = load(&strict, &mut files());
    assert!(loaded.stack.is_some(), "{:?}", loaded.diagnostics);
    assert!(!loaded.diagnostics.is_empty());
}

#[test]
fn log_options_without_effect_get_a_note_and_pass_strict() {
    let text = "services: {web: {image: a, logging: {options: {tag: web, max-file: 3, compress: 'true'}}}}";
    let strict = Options {
        strict: true,
        ..options("any", vec![("compose.yaml".to_owned(), text.to_owned())])
    };
    let loaded = load(&strict, &mut files());
    let messages: Vec<_> = loaded.diagnostics.iter().map(Diagnostic::to_string).collect();
    assert_eq!(messages.len(), 2, "{messages:?}");
    for (message, option) in messages.iter().zip(["tag", "compress"]) {
        let expect = format!("note: services.web.logging.options.{option}: no effect");
        assert!(message.contains(&expect), "{message}");
    }
    assert_eq!(
        loaded.stack.unwrap().services["web"].task.container.log.max_files,
        Some(3)
    );
}

#[test]
fn restart_policy_accepts_restart_values() {
    for (word, expect) in [
        ("no", RestartCondition::None),
        ("'no'", RestartCondition::None),
        ("false", RestartCondition::None),
        ("always", RestartCondition::Any),
        ("unless-stopped", RestartCondition::Any),
        ("on-failure", RestartCondition::OnFailure),
    ] {
        for key in [
            format!("restart: {word}"),
            format!("deploy: {{restart_policy: {{condition: {word}}}}}"),
        ] {
            let loaded = load_text(&format!("services: {{web: {{image: a, {key}}}}}"));
            assert_eq!(loaded.diagnostics, [], "{key}");
            let found = loaded.stack.unwrap().services["web"].task.restart.condition;
            assert_eq!(found, expect, "{key}");
        }
    }
}

#[test]
fn driver_options_set_address_families_unless_keys_do() {
    let with_network = |keys: &str| {
        let keys = keys.replace("OPTION_", "com.docker.network.enable_");
        load_text(&format!(
            "services: {{web: {{image: a}}}}\nnetworks: {{default: {{{keys}}}}}"
        ))
    };
    // Expected: (has IPv4, has IPv6, DNS returns IPv6).
    for (keys, expect) in [
        ("driver: overlay", (true, true, false)),
        ("driver_opts: {OPTION_ipv6: 'true'}", (true, true, true)),
        ("driver_opts: {OPTION_ipv6: 1}", (true, true, true)),
        ("driver_opts: {OPTION_ipv6: false}", (true, false, false)),
        (
            "driver_opts: {OPTION_ipv6: true}, enable_ipv6: false",
            (true, false, false),
        ),
        (
            "enable_ipv6: false, driver_opts: {OPTION_ipv6: true}",
            (true, false, false),
        ),
        ("driver_opts: {OPTION_ipv4: false}", (false, true, true)),
        (
            "enable_ipv4: true, driver_opts: {OPTION_ipv4: false}",
            (true, true, false),
        ),
    ] {
        let loaded = with_network(keys);
        assert_eq!(loaded.diagnostics, [], "{keys}");
        let stack = loaded.stack.unwrap();
        let StackNetwork::Own(spec) = &stack.networks["default"] else {
            panic!("{keys}: the network is external");
        };
        assert_eq!(
            (!spec.without_ipv4, spec.ipv6, spec.ipv6_names == Some(true)),
            expect,
            "{keys}"
        );
        assert!(spec.options.is_empty(), "{keys}");
    }
    let wrong = with_network("driver_opts: {OPTION_ipv6: maybe}");
    assert!(wrong.stack.is_none());
    assert!(wrong.diagnostics[0].message.contains("to be true or false"));
}

#[test]
fn utf_16_is_read_in_both_byte_orders() {
    let text = "services: {web: {image: web, environment: {CITY: Zürich}}}\r\n";
    for encode in [u16::to_le_bytes, u16::to_be_bytes] {
        let bytes = [0xfeff]
            .into_iter()
            .chain(text.encode_utf16())
            .flat_map(encode)
            .collect();
        let options = Options {
            files: vec![SourceFile {
                name: "compose.yaml".to_owned(),
                bytes,
            }],
            ..options("any", Vec::new())
        };
        let stack = load(&options, &mut files()).stack.unwrap();
        assert_eq!(stack.services["web"].task.container.env["CITY"], "Zürich");
    }
}

#[test]
fn skip_interpolation_keeps_variables() {
    let text = "services: {web: {image: \"a:$TAG\", ports: [\"${PORT}:80\"], mem_limit: $MEMORY}}";
    let options = Options {
        skip_interpolation: true,
        ..options("any", vec![("compose.yaml".to_owned(), text.to_owned())])
    };
    let loaded = load(&options, &mut files());
    assert_eq!(loaded.diagnostics, []);
    assert!(loaded.merged.contains("    image: a:$TAG\n"), "{}", loaded.merged);
}

#[test]
fn project_name_variable_is_set() {
    let image = "services: {web: {image: \"i:$COMPOSE_PROJECT_NAME\", network_mode: host}}\n";
    let check = |given: Option<&str>, default_name: Option<&str>, names: &[&str], expect: &str| {
        let texts = names.iter().enumerate().map(|(index, name)| {
            let text = format!("{name}{}", if index == 0 { image } else { "" });
            (format!("{index}.yaml"), text)
        });
        let options = Options {
            name: given.map(str::to_owned),
            default_name: default_name.map(str::to_owned),
            ..options("any", texts.collect())
        };
        let loaded = load(&options, &mut files());
        let shown = match &loaded.stack {
            Some(stack) => format!("{} {}", stack.name, stack.services["web"].task.container.image),
            None => loaded.diagnostics[0].message.clone(),
        };
        assert_eq!(shown, expect, "{given:?} {default_name:?} {names:?}");
    };
    check(None, None, &["name: shop\n"], "shop i:shop");
    check(None, Some("stack"), &["name: shop\n"], "shop i:shop");
    check(Some("app"), Some("stack"), &["name: shop\n"], "app i:app");
    check(None, Some("stack"), &[""], "stack i:stack");
    check(
        None,
        None,
        &["name: shop-$FROM_CALLER\n"],
        "shop-caller i:shop-caller",
    );
    check(None, None, &["name: shop\n", "name: two\n"], "two i:two");
    check(None, None, &["name: shop\n", "name:\n"], "shop i:shop");
    check(
        None,
        Some("stack"),
        &["name: shop\n", "name: !reset\n"],
        "stack i:stack",
    );
}

#[test]
fn profiles_and_env_files_are_chosen_by_the_caller() {
    let text = "services: {a: {image: x, network_mode: host}, b: {image: \"$TAG\", network_mode: host, profiles: [p]}}";
    let texts = vec![("compose.yaml".to_owned(), text.to_owned())];
    let with = |profiles: &[&str], env_files: Option<&[&str]>| {
        let own = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        let options = Options {
            profiles: own(profiles),
            env_files: env_files.map(own),
            ..options("any", texts.clone())
        };
        let mut files = FakeFiles(BTreeMap::from([("tags.env", "TAG=t\n")]));
        load(&options, &mut files)
    };
    let names = |loaded: Loaded| {
        loaded
            .stack
            .map(|stack| stack.services.keys().cloned().collect::<Vec<_>>())
    };
    assert_eq!(names(with(&[], None)).unwrap(), ["a"]);
    assert_eq!(names(with(&["p"], Some(&["tags.env"]))).unwrap(), ["a", "b"]);
    assert_eq!(names(with(&["*"], None)), None, "an empty image must be rejected");
    let missing = with(&[], Some(&["none.env"]));
    assert_eq!(
        missing.diagnostics[0].to_string(),
        "none.env: error: the env file none.env does not exist"
    );
}

#[test]
fn enforces_input_limits() {
    for (text, expect) in [
        ("[".repeat(100), "nested deeper than 64 levels"),
        (
            format!("a: {}1{}", "{b: ".repeat(100), "}".repeat(100)),
            "nested deeper than 64 levels",
        ),
        (
            "x".repeat((1 << 20) + 1),
            "the file has 1048577 bytes, at most 1048576 are read",
        ),
        (
            "```yaml\nservices:\n```\n".to_owned(),
            "compose.yaml:1:1: error: this is Markdown's code fence",
        ),
        (
            "name:\u{a0}x\nservices:\n".to_owned(),
            "compose.yaml:1:6: error: this is a no-break space",
        ),
        (
            format!("a: &a {}\nb: [{}]", "y".repeat(1 << 19), "*a,".repeat(100)),
            "with its aliases expanded",
        ),
    ] {
        let loaded = load_text(&text);
        assert!(loaded.stack.is_none());
        let first = loaded.diagnostics[0].to_string();
        assert!(first.contains(expect), "{first}");
    }
}

#[test]
fn limits_number_of_diagnostics() {
    let services: String = (0..1000)
        .map(|n| format!("  s{n}: {{image: x, platform: p, imgae: y}}\n"))
        .collect();
    let loaded = load_text(&format!("services:\n{services}"));
    assert!(loaded.diagnostics.len() < 500, "{}", loaded.diagnostics.len());
    assert!(loaded.diagnostics.last().unwrap().message.contains("left out"));
}

/// Generates a golden file with a few random insertions, deletions or duplications.
fn mutated() -> impl Strategy<Value = String> {
    let good = [
        "full",
        "v3",
        "refused",
        "override",
        "laughs",
        "payloads",
        "dependencies",
        "extends",
        "include",
        "host",
        "brackets",
    ];
    let change = (
        0_usize..4000,
        0_usize..40,
        0_u8..4,
        "[-:{}\\[\\]&*!|>'\"%@`$#,\\n a-z0-9]{1,6}",
    );
    (
        prop::sample::select(good.to_vec()),
        prop::collection::vec(change, 1..5),
    )
        .prop_map(|(name, changes)| {
            let mut text: Vec<char> = fs::read_to_string(directory().join(format!("{name}.yaml")))
                .unwrap()
                .chars()
                .collect();
            for (at, length, kind, insert) in changes {
                let start = at.min(text.len());
                let end = (start + length).min(text.len());
                let piece: Vec<char> = text[start..end].to_vec();
                match kind {
                    0 => drop(text.drain(start..end)),
                    1 => drop(text.splice(start..start, piece)),
                    2 => drop(text.splice(start..end, insert.chars())),
                    _ => drop(text.splice(start..start, insert.chars())),
                }
            }
            text.into_iter().collect()
        })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, ..ProptestConfig::default() })]

    #[test]
    fn any_text_is_answered(text in "\\PC*") {
        let loaded = load_text(&text);
        prop_assert!(loaded.stack.is_some() || !loaded.diagnostics.is_empty());
    }

    #[test]
    fn any_yaml_like_text_is_answered(text in "([a-z]{1,3}: |- |[&*][a-c] |[\\[\\]{},:!|>'\"$#-]|\\n *|<<: |services:\\n|image: x\\n){0,60}") {
        let loaded = load_text(&text);
        prop_assert!(loaded.stack.is_some() || !loaded.diagnostics.is_empty());
    }

    #[test]
    fn a_damaged_file_is_answered(text in mutated()) {
        let loaded = load_text(&text);
        prop_assert!(loaded.stack.is_some() || !loaded.diagnostics.is_empty());
    }

    #[test]
    fn any_env_file_is_answered(text in "([A-Z]{1,2}[=:]|export |[\"'$#\\\\{}\\n :-]|[a-zä]{1,3}){0,40}", raw: bool) {
        let lookup = |name: &str| (name == "A").then(|| "a".to_owned());
        drop(crate::parse_env_file(&text, raw, &lookup));
    }
}
