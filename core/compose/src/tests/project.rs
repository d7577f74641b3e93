//! Tests the `COMPOSE_…` variables, the order of env files, and which bind sources are project paths.

use super::{FakeFiles, options};
use crate::{Loaded, Options, Severity, files_from_variables, load};

type Pairs = [(&'static str, &'static str)];

const WEB: &str = "services: {web: {image: x, environment: [A, B, COMPOSE_PROJECT_NAME]}}";

fn project(text: &str, variables: &Pairs) -> Options {
    let mut options = options("any", vec![("compose.yaml".to_owned(), text.to_owned())]);
    let variables = variables.iter();
    options
        .environment
        .extend(variables.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
    options
}

fn load_with(options: &Options, files: &Pairs) -> Loaded {
    load(options, &mut FakeFiles(files.iter().copied().collect()))
}

/// Returns the values of the variables of the service `web`.
fn values(loaded: &Loaded) -> Vec<&str> {
    assert!(loaded.stack.is_some(), "{:?}", loaded.diagnostics);
    let env = &loaded.stack.as_ref().unwrap().services["web"].task.container.env;
    env.values().map(String::as_str).collect()
}

fn severities(loaded: &Loaded) -> Vec<Severity> {
    loaded.diagnostics.iter().map(|it| it.severity).collect()
}

#[test]
fn name_comes_from_argument_then_variable_then_file() {
    let files = [("/project/.env", "COMPOSE_PROJECT_NAME=dotenv")];
    for (argument, variable, expect, notes) in [
        (None, None, "dotenv", 1),
        (None, Some("shell"), "shell", 1),
        (None, Some(""), "file", 0),
        (Some("given"), None, "given", 1),
        (Some("dotenv"), None, "dotenv", 0),
    ] {
        let variables = Vec::from_iter(variable.map(|value| ("COMPOSE_PROJECT_NAME", value)));
        let mut options = project(&format!("name: file\n{WEB}"), &variables);
        options.name = argument.map(str::to_owned);
        let loaded = load_with(&options, &files);
        assert_eq!(values(&loaded), [expect]);
        assert_eq!(severities(&loaded), vec![Severity::Note; notes]);
        assert!(loaded.merged.starts_with(&format!("name: {expect}\n")));
        assert_eq!(loaded.stack.unwrap().name, expect);
    }
}

#[test]
fn env_file_values_built_from_another_name_cause_a_warning() {
    let files = [(
        "/project/.env",
        "COMPOSE_PROJECT_NAME=mail\nA=db.${COMPOSE_PROJECT_NAME}",
    )];
    let loaded = load_with(&project(WEB, &[]), &files);
    assert_eq!(values(&loaded), ["db.mail", "app"]);
    assert!(severities(&loaded).contains(&Severity::Warning));
}

#[test]
fn variables_choose_the_env_files() {
    let files = [
        ("/project/.env", "A=dot\nB=dot"),
        ("/cwd/.env", "A=cwd"),
        ("1", "A=one"),
        ("2", "B=$A!"),
    ];
    let check = |options: &Options, expect: &[&str], read: &[&str]| {
        let loaded = load_with(options, &files);
        assert_eq!(values(&loaded), expect);
        assert_eq!(loaded.files_read, read);
    };
    let mut options = project(WEB, &[("COMPOSE_ENV_FILES", "1,2")]);
    check(&options, &["one", "one!", "app"], &["1", "2", "compose.yaml"]);
    options.env_files = Some(vec!["1".to_owned()]);
    check(&options, &["one", "app"], &["1", "compose.yaml"]);
    check(
        &project(WEB, &[("COMPOSE_DISABLE_ENV_FILE", "true")]),
        &["app"],
        &["compose.yaml"],
    );
    let mut options = project(WEB, &[]);
    options.working_dir = Some("/cwd".to_owned());
    check(
        &options,
        &["cwd", "dot", "app"],
        &["/cwd/.env", "/project/.env", "compose.yaml"],
    );
    for (path, expect) in [("/cwd/.env", &["app"][..]), ("/project/.env", &["dot", "app"])] {
        let loaded = load_with(&options, &[(path, "A=dot\nCOMPOSE_DISABLE_ENV_FILE=1")]);
        assert_eq!(values(&loaded), expect);
    }
}

#[test]
fn service_env_files_see_the_environment_and_earlier_files() {
    let text = "services: {web: {image: x, env_file: [1.env, 2.env], environment: {C: c}}}";
    let files = [("/project/1.env", "A=a$C"), ("/project/2.env", "B=b$A")];
    assert_eq!(
        values(&load_with(&project(text, &[]), &files)),
        ["ac", "bac", "c"]
    );
}

#[test]
fn compose_file_lists_the_files() {
    let listed = |variables: &Pairs, dotenv| {
        let mut files = FakeFiles([("/project/.env", dotenv)].into());
        files_from_variables(&project("", variables), &mut files, ":").map(|files| files.join(" "))
    };
    assert_eq!(listed(&[], "COMPOSE_FILE=a:b").unwrap(), "a b");
    assert_eq!(listed(&[("COMPOSE_FILE", "c")], "COMPOSE_FILE=a:b").unwrap(), "c");
    assert_eq!(
        listed(&[("COMPOSE_FILE", "a:b,c")], "COMPOSE_PATH_SEPARATOR=,").unwrap(),
        "a:b c"
    );
    assert_eq!(listed(&[], "COMPOSE_FILE=").unwrap(), "");
    assert_eq!(listed(&[], "COMPOSE_FILE=a\nB='").unwrap_err().line, 2);
}

#[test]
fn profile_flag_replaces_the_variable() {
    let text = "services: {a: {image: x, profiles: [a]}, b: {image: x, profiles: [b]}}";
    let mut options = project(text, &[("COMPOSE_PROFILES", "c, a")]);
    let services =
        |options: &Options| Vec::from_iter(load_with(options, &[]).stack.unwrap().services.into_keys());
    assert_eq!(services(&options), ["a"]);
    options.profiles = vec!["b".to_owned()];
    assert_eq!(services(&options), ["b"]);
}

#[test]
fn orphans_are_removed_unless_ignored() {
    let removes = |dotenv| load_with(&project(WEB, &[]), &[("/project/.env", dotenv)]).remove_orphans;
    assert!(removes("COMPOSE_REMOVE_ORPHANS=True"));
    assert!(!removes("COMPOSE_REMOVE_ORPHANS=0"));
    assert!(!removes("COMPOSE_REMOVE_ORPHANS=1\nCOMPOSE_IGNORE_ORPHANS=1"));
}

#[test]
fn included_and_extended_files_are_listed() {
    let text = "include: [sub/a.yaml]\nservices: {web: {extends: {file: b.yaml, service: b}}}";
    let files = [
        ("/project/sub/a.yaml", "services: {a: {image: x}}"),
        ("/project/sub/.env", ""),
        ("/project/b.yaml", "services: {b: {image: x}}"),
    ];
    let expect = [
        "compose.yaml",
        "/project/b.yaml",
        "/project/sub/.env",
        "/project/sub/a.yaml",
    ];
    assert_eq!(load_with(&project(text, &[]), &files).files_read, expect);
}

#[test]
fn absolute_sources_are_project_paths_if_the_client_built_them() {
    let dotenv = "SITE=${PWD}/site\nDATA=/home/me/shop/data\nNESTED=$SITE/a";
    let shop = "/home/me/shop";
    for (dir, pwd, real, source, expect) in [
        (shop, shop, Some(shop), "${PWD}/site", Some("/home/me/shop/site")),
        (shop, shop, Some(shop), "$PWD", Some(shop)),
        (shop, shop, Some(shop), "${NO:-$PWD}/../x", Some("/home/me/x")),
        (shop, shop, Some(shop), "${NESTED}", Some("/home/me/shop/site/a")),
        (shop, shop, Some(shop), "${ROOT}/site", Some("/home/me/shop/site")),
        (shop, shop, Some(shop), "~/shop/site", Some("/home/me/shop/site")),
        (
            shop,
            "/link",
            Some(shop),
            "${PWD}/site",
            Some("/home/me/shop/site"),
        ),
        (shop, "/other", Some("/other"), "${PWD}/site", Some("/other/site")),
        ("/", "/", Some("/"), "${PWD}/site", Some("/site")),
        (shop, "/gone", None, "${PWD}/site", None),
        (shop, shop, Some(shop), "/home/me/shop/data", None),
        (shop, shop, Some(shop), "${DATA}", None),
        (shop, shop, Some(shop), "${NO:-/home/me/shop/data}", None),
        (shop, shop, Some(shop), "${ROOT}ping", None),
        (shop, shop, Some(shop), "~/.ssh", None),
        ("/home/me", "/home/me", Some("/home/me"), "${HOME}/.ssh", None),
        ("/", "/", Some("/"), "/etc", None),
        ("/", "/", Some("/"), "${ROOT}", None),
    ] {
        for mount in [
            format!("'{source}:/a:ro'"),
            format!("{{type: bind, source: '{source}', target: /a}}"),
        ] {
            let text = format!("services: {{web: {{image: x, volumes: [{mount}]}}}}");
            let options = Options {
                project_dir: dir.to_owned(),
                resolved_pwd: real.map(str::to_owned),
                env_files: Some(vec!["vars".to_owned()]),
                ..project(&text, &[("PWD", pwd), ("ROOT", shop)])
            };
            let loaded = load_with(&options, &[("vars", dotenv)]);
            assert_eq!(loaded.diagnostics, []);
            assert_eq!(
                loaded.project_binds.first().map(String::as_str),
                expect,
                "{mount} in {dir}"
            );
        }
    }
}
