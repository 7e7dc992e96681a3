//! Finding, interpolating and merging files. Docker Compose gives the same values.

use serde_json::json;

use super::{Selection, sample, sample_with};

const WEB: &str = "services:\n  web:\n    image: web\n";

#[test]
fn variables_are_interpolated_in_every_form() {
    let cases = [
        ("$SET ${SET}x $SET.x", "s sx s.x"),
        ("${EMPTY:-d} ${EMPTY-d} ${UNSET:-d} ${UNSET-d} ${SET:-d}", "d  d d s"),
        ("${EMPTY:+r} ${EMPTY+r} ${UNSET+r} ${SET:+r}", " r  r"),
        ("${SET:?m}${EMPTY?m}", "s"),
        ("${UNSET:-a${OTHER:-${SET}}c} ${SET:-${UNSET:?unused}}", "asc s"),
        ("${UNSET:-{a: 1}} ${UNSET-:80}", "{a: 1} :80"),
        ("$$SET $${SET} $ $1 é$", "$SET ${SET} $ $1 é$"),
        ("$DOLLAR", "$SET"),
    ];
    for (written, expected) in cases {
        let file = format!("{WEB}    environment: {{A: \"{written}\"}}\n");
        let env = [("SET", "s"), ("EMPTY", ""), ("DOLLAR", "$SET")];
        let found = sample_with(&Selection::default(), &env, &[("compose.yaml", &file)]);
        assert_eq!((found.env("web"), found.notes()), (json!({ "A": expected }), vec![]), "{written}");
    }
}

#[test]
fn each_missing_variable_is_named_with_its_line() {
    let keys = "    user: ${A}\n    hostname: ${B:?ask Ann}\n    working_dir: ${C\n    init: ${D/x}\n";
    assert_eq!(
        sample(&format!("{WEB}{keys}"), &[]).lines,
        [
            "note: compose.yaml:4: services.web.user: A is not set, so it counts as empty",
            "error: compose.yaml:5: services.web.hostname: B needs a value: ask Ann",
            "next: set B in the environment or in .env",
            "error: compose.yaml:6: services.web.working_dir: ${ is not closed",
            "next: write ${NAME}, ${NAME:-DEFAULT} or ${NAME:?MESSAGE}, or $$ for a dollar sign",
            "error: compose.yaml:7: services.web.init: ${D…} is not a valid interpolation",
            "next: write ${NAME}, ${NAME:-DEFAULT} or ${NAME:?MESSAGE}, or $$ for a dollar sign",
        ]
    );
}

#[test]
fn files_of_variables_are_read_as_editors_save_them() {
    let variables = r#"# comment
export A=a b # comment
	B = "x\n\t\"\$y \\ \q ${A}" # comment
C='it\'s ${A}'
D: v
E=a#b\n

F="two
lines"
G=${A}$$
H=
INHERITED
MISSING
exported=1"#;
    let expected = json!({
        "A": "a b", "B": "x\n\t\"$y \\ \\q a b", "C": "it's ${A}", "D": "v", "E": "a#b\\n", "F": "two\nlines",
        "G": "a b$", "H": "", "INHERITED": "i", "exported": "1",
    });
    let file = format!("{WEB}    env_file: web.env\n");
    for save in [|text: &str| text.to_owned(), |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n"))]
    {
        let found = sample(&save(&file), &[("web.env", &save(variables)), (".env", &save("INHERITED=i\n"))]);
        assert_eq!(found.env("web"), expected);
    }
}

#[test]
fn the_environment_overrides_dotenv_and_keys_override_files() {
    let keys = "    env_file: [one.env, {path: two.env, format: raw}, {path: none.env, required: false}]
    environment: [KEY=key, SHELL_WINS, DOTENV, UNSET, EQUALS=a=b, 'NAME=$COMPOSE_PROJECT_NAME']\n";
    let files = [
        ("compose.yaml", &*format!("{WEB}{keys}")),
        (".env", "SHELL_WINS=dotenv\nDOTENV=${SHELL_WINS}!"),
        ("one.env", "KEY=one\nLATER=one\nUNSET=one"),
        ("two.env", "LATER=\"$two\""),
    ];
    assert_eq!(
        sample_with(&Selection::default(), &[("SHELL_WINS", "shell")], &files).env("web"),
        json!({
            "KEY": "key", "SHELL_WINS": "shell", "DOTENV": "shell!", "LATER": "\"$two\"", "EQUALS": "a=b", "NAME": "shop",
        })
    );
}

#[test]
fn scalars_stay_as_they_are_written() {
    let found = sample(
        &format!("{WEB}    environment: {{A: 1.10, B: yes, C: True, D: 'True', E: 007, 8: -1}}\n"),
        &[],
    );
    assert_eq!(
        found.env("web"),
        json!({ "A": "1.10", "B": "yes", "C": "true", "D": "True", "E": "007", "8": "-1" })
    );
}

#[test]
fn a_later_file_merges_mappings_appends_lists_and_replaces_commands() {
    let base = "x-base: &base {image: web, environment: {A: base, B: base}, user: ann}
services:
  web:
    <<: *base
    user: bob
    command: [a, b]
    ports: ['80:80']
    cap_add: [NET_ADMIN]
    tmpfs: /a
    working_dir: /a
    volumes: ['/var/run/docker.sock:/x', 'data:/data']
  debug: *base
volumes: {data: }
";
    let later = "services:
  web:
    environment: [B=later]
    command: [c]
    ports: ['80:80', '81:81']
    cap_add: !override [SYS_NICE]
    tmpfs: [/b]
    working_dir: !reset null
    volumes: ['data:/x/']
  debug: !reset {}
";
    let found = sample(base, &[("compose.override.yaml", later)]);
    let web = found.manifest("web");
    assert_eq!(found.env("web"), json!({ "A": "base", "B": "later" }));
    assert_eq!(
        web["container"],
        json!({ "user": "bob", "args": ["c"], "cap_add": ["SYS_NICE"], "tmpfs": ["/a", "/b"] })
    );
    assert_eq!(web["publish"], json!(["80:80", "81:81"]));
    assert_eq!(
        web["volumes"],
        json!([{ "name": "shop-data", "path": "/data" }, { "name": "shop-data", "path": "/x" }])
    );
    assert_eq!(found.project.services.len(), 1);

    let wrong = sample(WEB, &[("compose.override.yaml", "services:\n  web:\n\n    init: maybe\n")]);
    assert_eq!(
        wrong.errors(),
        ["compose.override.yaml:4: services.web.init: must be true or false, but is \"maybe\""]
    );
}

#[test]
fn flags_and_variables_choose_the_files_and_the_name() {
    let named = format!("name: ${{NAME:-In.File}}\n{WEB}");
    let files = [("../docker-compose.yml", WEB), ("My App/a.yaml", WEB), ("b.yaml", &*named)];
    let name = |selection: Selection, env: &[(&str, &str)]| {
        let found = sample_with(&selection, env, &files);
        found.errors().first().map_or_else(|| found.project.name.clone(), |error| (*error).to_owned())
    };
    let of_files =
        |files: &[&str]| Selection { files: files.iter().map(Into::into).collect(), ..Selection::default() };
    let of_flag = |name: &str| Selection { project_name: Some(name.to_owned()), ..Selection::default() };
    assert_eq!(name(Selection::default(), &[]), "ann");
    assert_eq!(name(of_files(&["My App/a.yaml"]), &[]), "myapp");
    assert_eq!(name(Selection::default(), &[("COMPOSE_FILE", "My App/a.yaml:b.yaml")]), "infile");
    assert_eq!(name(of_files(&["b.yaml"]), &[("COMPOSE_PROJECT_NAME", "variable")]), "variable");
    assert_eq!(name(of_flag("flag"), &[("COMPOSE_PROJECT_NAME", "variable")]), "flag");
    assert!(name(of_flag("A b"), &[]).starts_with("--project-name: the name of a stack must"));
    assert!(name(of_files(&["c.yaml"]), &[]).starts_with("c.yaml: cannot read c.yaml"));
}

#[test]
fn profiles_select_services() {
    let files =
        [("compose.yaml", &*format!("{WEB}  debug: {{image: d, profiles: [tools], depends_on: [web]}}\n"))];
    let count = |profiles: &[&str], env: &[(&str, &str)]| {
        let profiles = profiles.iter().map(ToString::to_string).collect();
        let project = sample_with(&Selection { profiles, ..Selection::default() }, env, &files).project;
        (project.services.len(), project.inactive.len())
    };
    assert_eq!([count(&[], &[]), count(&["other"], &[("COMPOSE_PROFILES", "tools")])], [(1, 1); 2]);
    assert_eq!(
        [count(&["tools"], &[]), count(&["*"], &[]), count(&[], &[("COMPOSE_PROFILES", "a, tools")])],
        [(2, 0); 3]
    );
}

#[test]
fn malformed_files_are_named_with_their_lines() {
    let doubling: String = (1..40).map(|n| format!("V{n}=$V{0}$V{0}\n", n - 1)).collect();
    let cases = [
        ("services:\n\tweb: {}\n", "", "compose.yaml:2: a tab stands in the indentation; indent with spaces"),
        ("services:\n  a: {}\n  a: {}\n", "", "compose.yaml:3: key 'a' is given twice"),
        ("services:\n  a:\n    image: !web x\n", "", "compose.yaml:3: YAML reads !web as a tag"),
        ("- a\n", "", "compose.yaml: must be a mapping, but is a list"),
        ("", "", "compose.yaml: a stack has 1 to 127 services, but this has 0"),
        (WEB, "A=\"1\n2\"\nB='hunter2\n", ".env:3: a quote is not closed"),
        (WEB, "A=1\nhunter 2\n", ".env:2: the line does not begin with the name of a variable"),
        (WEB, &format!("V0=x\n{doubling}"), ".env:24: the variables expand to more than 8 MiB"),
    ];
    for (compose, dotenv, expected) in cases {
        assert_eq!(sample(compose, &[(".env", dotenv)]).errors().first(), Some(&expected));
    }
    let nowhere = sample_with(&Selection::default(), &[], &[]);
    assert_eq!(nowhere.errors(), ["compose.yaml: there is no compose file in this directory or above it"]);
}

#[test]
fn extends_merges_a_chain_whose_paths_begin_at_their_own_files() {
    let file = "services: {web: {extends: {file: ../lib/base.yaml, service: app}, environment: [B=own], command: c}}";
    let base = "services:
  root: {image: i, env_file: vars, command: a b, volumes: ['./vars:/vars:ro']}
  app: {extends: root, environment: {B: base, C: base}}";
    let found = sample(file, &[("../lib/base.yaml", base), ("../lib/vars", "A=file")]);
    assert_eq!(found.env("web"), json!({ "A": "file", "B": "own", "C": "base" }));
    assert_eq!(found.manifest("web")["container"]["args"], json!(["c"]));
    assert_eq!(found.manifest("web")["files"][0]["text"], "A=file");
}

#[test]
fn an_included_project_has_its_own_directory_and_defaults() {
    let file = "include: [db/compose.yaml]\nservices: {web: {image: i, environment: [B], depends_on: [db]}}";
    let db = "name: other\nservices: {db: {image: i, environment: [A=$A, B], env_file: e, volumes: ['./data:/data']}}";
    let found = sample(
        file,
        &[("db/compose.yaml", db), ("db/e", "C=$B"), ("db/.env", "A=inner\nB=inner"), (".env", "A=outer")],
    );
    assert_eq!(
        (found.env("db"), found.env("web")),
        (json!({ "A": "outer", "B": "inner", "C": "inner" }), json!({}))
    );
    assert_eq!(found.manifest("db")["volumes"][0]["name"], "shop-dir-db-data");
}

#[test]
fn wrong_imports_are_errors() {
    let cases = [
        ("include: [compose.yaml]", "include[0]: leads back to itself"),
        ("include: [none.yaml]", "include[0]: cannot read none.yaml"),
        ("services: {a: {extends: a}}", "services.a.extends: leads back to itself"),
        ("services: {a: {extends: b}}", "services.a.extends: compose.yaml has no service b"),
        ("services: {a: {extends: {servce: b}}}", "services.a.extends.servce: is not a key here"),
        (
            "services: {a: {image: i, volumes_from: [b]}, b: {image: i, volumes: [/d]}}",
            "can share only named",
        ),
    ];
    for (file, expected) in cases {
        let found = sample(file, &[]);
        assert!(matches!(found.errors()[..], [error] if error.contains(expected)), "{:?}", found.lines);
    }
}

#[test]
fn volumes_from_mounts_the_same_volumes() {
    let file =
        "services: {a: {image: i, volumes_from: ['b:ro']}, b: {image: i, volumes: ['d:/d']}}\nvolumes: {d: }";
    assert_eq!(
        sample(file, &[]).manifest("a")["volumes"],
        json!([{ "name": "shop-d", "path": "/d", "read_only": true }])
    );
}
