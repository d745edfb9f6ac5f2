//! Tests of the HOCON rules. Each example pairs an input with its value as JSON, or with its error.

use std::io;
use std::path::Path;

use serde_json::Value;

use super::load_document;

/// Loads `main.conf` from these files. Returns its value as JSON, or `LINE:COLUMN: message` on an
/// error.
fn read_all(files: &[(&str, &str)], env: &[(&str, &str)]) -> String {
    let env: Vec<_> = env.iter().map(|(name, text)| ((*name).into(), (*text).into())).collect();
    let read = |path: &Path| {
        let file = files.iter().find(|(name, _)| Path::new("/etc").join(name) == path);
        file.map(|(_, text)| (*text).to_owned()).ok_or_else(|| io::ErrorKind::NotFound.into())
    };
    let main = Path::new("/etc/main.conf");
    let (value, errors) = match load_document(main, &read(main).unwrap(), &env, &read) {
        Ok(document) => (document.value.to_json().to_string(), document.errors),
        Err(errors) => (String::new(), errors),
    };
    match errors.first() {
        None => value,
        Some(error) => error.to_string().replace("/etc/main.conf:", ""),
    }
}

fn read(text: &str) -> String {
    read_all(&[("main.conf", text)], &[("HOST", "h1"), ("EMPTY", "")])
}

/// Asserts that each input yields the expected output, in which `'` stands for `"`.
fn all(table: &[(&str, &str)]) {
    let wrong: Vec<_> = table
        .iter()
        .map(|(text, expected)| (text, expected.replace('\'', "\""), read(text)))
        .filter(|(_, expected, found)| expected != found)
        .collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn undefined_optional_substitution_keeps_the_previous_value() {
    all(&[
        ("a = 1\na = ${?X}", "{'a':1}"),
        ("a = 1\na = ${?HOST}", "{'a':'h1'}"),
        ("a = ${?X}", "{}"),
        ("a = ${?X}${?Y}", "{}"),
        ("a = [1]\na = ${?X}", "{'a':[1]}"),
        ("a { b = 1 }\na = ${?X}\na.c = 2", "{'a':{'b':1,'c':2}}"),
        ("a = [1, ${?X}, 2]", "{'a':[1,2]}"),
        ("a = ${?X}b", "{'a':'b'}"),
        ("a = [1] ${?X}", "{'a':[1]}"),
        ("a = ${?X} { b = 1 }", "{'a':{'b':1}}"),
        ("a = 1\na = ${?EMPTY}", "{'a':''}"),
        ("X = null\na = 1\na = ${?X}", "{'X':null,'a':null}"),
    ]);
}

#[test]
fn substitutions_give_the_latest_value_and_keep_its_type() {
    all(&[
        ("a = ${b}\nb = 1\nb = true", "{'a':true,'b':true}"),
        ("a = ${b.c}\nb { c = [1] }", "{'a':[1],'b':{'c':[1]}}"),
        ("a = ${HOST}\":\"1", "{'a':'h1:1'}"),
        ("a = ${ b . c } x\nb.c = 1", "{'a':'1 x','b':{'c':1}}"),
        ("bar { foo = 42, baz = ${bar.foo} }\nbar.foo = 43", "{'bar':{'foo':43,'baz':43}}"),
        (
            "p { a = ${q.d}, b = 1 }\np.b = 3\nq { c = ${p.b}, d = 2 }\nq.d = 4",
            "{'p':{'a':4,'b':3},'q':{'c':3,'d':4}}",
        ),
        ("a = \"${HOST}\"", "{'a':'${HOST}'}"),
        ("a = ${\"x.y\"}\n\"x.y\" = 1", "{'a':1,'x.y':1}"),
        (
            "a = ${X}",
            "1:5: `${X}` is neither a key of this file nor an environment variable; write `${?X}` if it is optional",
        ),
    ]);
}

#[test]
fn substitution_of_a_key_in_its_own_value_yields_the_previous_value() {
    all(&[
        ("a = x\na = ${a}\":y\"", "{'a':'x:y'}"),
        ("a = [1]\na = ${a} [2]", "{'a':[1,2]}"),
        ("a = ${?a}foo", "{'a':'foo'}"),
        ("a { b = 1 }\na = ${a} { c = 2 }", "{'a':{'b':1,'c':2}}"),
        ("a { b = 1 }\na { b = ${a.b}2 }", "{'a':{'b':'12'}}"),
        ("f { a { c = 1 } }\nf = ${f.a}\nf { a = 2 }", "{'f':{'a':2,'c':1}}"),
        ("a = ${a}", "1:5: `${a}` is a circular reference"),
        ("a = ${b}\nb = ${c}\nc = ${a}", "3:5: `${a}` is a circular reference"),
        ("a += 1\na += 2", "{'a':[1,2]}"),
        ("a = [1]\na += { b = 2 }", "{'a':[1,{'b':2}]}"),
        ("a { b = [1] }\na.b += ${HOST}", "{'a':{'b':[1,'h1']}}"),
        ("a += 1\na += ${a}\na += 3", "{'a':[1,[1],3]}"),
        ("x = [{ a += 1, a += 2 }]", "{'x':[{'a':[1,2]}]}"),
        ("a = 1\na += 2", "2:1: a list can be joined only with a list"),
    ]);
}

#[test]
fn repeated_sections_merge_and_other_values_override() {
    all(&[
        ("a { b = 1 }\na { c = 2 }", "{'a':{'b':1,'c':2}}"),
        ("a.b = 1, a.c = 2, a.b = 3", "{'a':{'b':3,'c':2}}"),
        ("a { b = 1 }\na = null\na { c = 2 }", "{'a':{'c':2}}"),
        ("a { b = 1 }\na = 5", "{'a':5}"),
        ("a = 5\na.b = 1", "{'a':{'b':1}}"),
        ("a = [1]\na = [2]", "{'a':[2]}"),
        ("d { x = 1, y = 1 }\na = ${d} { y = 2 }", "{'d':{'x':1,'y':1},'a':{'x':1,'y':2}}"),
        ("a = { x = 1 } { y = 2 }", "{'a':{'x':1,'y':2}}"),
        (
            "d {}\na = ${d} { b = value\n b = ${?X} }\nc = ${d} { b = value\n b = ${?HOST} }",
            "{'d':{},'a':{'b':'value'},'c':{'b':'h1'}}",
        ),
        ("a = [1] [2, 3]", "{'a':[1,2,3]}"),
        ("a = [1] 2", "1:1: a list can be joined only with a list"),
        (
            "a = b { c = 1 }",
            "1:1: a section can be joined only with another section; is a value missing before it?",
        ),
    ]);
}

#[test]
fn unquoted_text_keeps_its_original_spelling() {
    all(&[
        ("a = 8, b = -1, c = 1.5, d = true, e = null", "{'a':8,'b':-1,'c':1.5,'d':true,'e':null}"),
        ("a = 007", "{'a':'007'}"),
        ("a = 1.10", "{'a':'1.10'}"),
        ("a = 12e3", "{'a':'12e3'}"),
        ("a = 1e+3", "{'a':'1e+3'}"),
        ("a = 98765432109876543210987", "{'a':'98765432109876543210987'}"),
        ("a = 0x1F", "{'a':'0x1F'}"),
        ("a = 10 s", "{'a':'10 s'}"),
        ("a =  b   c  # d", "{'a':'b   c'}"),
        ("a = b\"c\"  d", "{'a':'bc  d'}"),
        ("a = 1.10\"\"", "{'a':'1.10'}"),
        ("a = true story", "{'a':'true story'}"),
        ("a = /srv/x-y_z", "{'a':'/srv/x-y_z'}"),
        ("a = emqx@127.0.0.1", "{'a':'emqx@127.0.0.1'}"),
        ("a = 0.0.0.0:1883", "1:12: text with `:` must be in double quotes"),
        ("a = pass!word", "1:9: text with `!` must be in double quotes"),
        ("a = C:\\x", "1:6: text with `:` must be in double quotes"),
    ]);
}

#[test]
fn quoted_strings_may_contain_special_characters() {
    all(&[
        ("a = \"b # { \\\" \\u00e9\"", "{'a':'b # { \\' é'}"),
        ("a = \"\"\"b\\d\n\"c\"\"\"\"", "{'a':'b\\\\d\\n\\'c\\''}"),
        ("a = \"\"\"~\n    b\n      c\n  ~\"\"\"", "{'a':'b\\n  c\\n'}"),
        ("a = \"\\d\"", "1:6: a backslash must be followed by one of ' \\ / b f n r t uXXXX"),
    ]);
}

#[test]
fn keys_may_contain_dots_quotes_and_spaces() {
    all(&[
        ("a.b.\"c.d\" = 1", "{'a':{'b':{'c.d':1}}}"),
        ("a b . c = 1", "{'a b':{'c':1}}"),
        ("3.14 = 1", "{'3':{'14':1}}"),
        ("\"\" = 1, \"a\"b = 2", "{'':1,'ab':2}"),
        (
            "includes = 1, include_x = 2, \"include\" = 3",
            "{'includes':1,'include_x':2,'include':3}",
        ),
        (
            "include = 1",
            "1:1: `include` needs a file name in double quotes; a key of that name needs quotes too",
        ),
        ("a..b = 1", "1:1: a part of this key between dots is empty"),
        (".a = 1", "1:1: a part of this key between dots is empty"),
        ("a! = 1", "1:2: a key with `!` must be in double quotes"),
        ("= 1", "1:1: expected a key, found `=`"),
    ]);
}

#[test]
fn line_breaks_commas_comments_and_braces_are_parsed_leniently() {
    all(&[
        ("", "{}"),
        ("# a\n// b\n", "{}"),
        ("{ a = 1 }", "{'a':1}"),
        ("{\"a\": [1, 2], \"b\": {\"c\": null}}", "{'a':[1,2],'b':{'c':null}}"),
        ("a\n{\n b = 1\n}", "{'a':{'b':1}}"),
        ("a # x\n  =  // y\n  1", "{'a':1}"),
        ("a = [\n 1\n 2, # x\n 3,\n]", "{'a':[1,2,3]}"),
        ("a = 1,\nb = 2\n,c = 3,", "{'a':1,'b':2,'c':3}"),
        ("\u{a0}a\u{2003}=\u{feff}1\t", "{'a':1}"),
        ("a = [1,,2]", "1:8: a comma with nothing before it"),
        ("a = 1,,b = 2", "1:7: a comma with nothing before it"),
        ("a =\nb = 2", "1:1: this key has no value"),
        ("a {\n b  =  \n}", "2:2: this key has no value"),
        ("a = 1 b = 2", "1:9: `=` follows a value; is a line end or a comma missing?"),
        ("[1]", "1:1: a configuration must consist of keys and values, not a list"),
    ]);
}

#[test]
fn include_paths_are_relative_to_the_including_file() {
    let files = [
        (
            "main.conf",
            "x = 0\ninclude \"sub/one\"\ny = 0\na { include required(file(\"two.conf\")) }\ninclude \"none\"",
        ),
        ("sub/one.json", "{\"json\": 1, \"x\": 1}"),
        ("sub/one.conf", "x = 2, y = 2\ninclude \"three.conf\""),
        ("sub/three.conf", "z = ${x}"),
        ("two.conf", "v = 1, w = ${v}, u = ${y}, t = ${?s}"),
    ];
    assert_eq!(read_all(&files, &[]), r#"{"x":2,"json":1,"y":0,"z":2,"a":{"v":1,"w":1,"u":0}}"#);
    let url = read("include url(\"http://localhost/x\")");
    assert_eq!(url, "1:1: only files can be included, not url(…) or classpath(…)");
    assert_eq!(read("include required(\"x\""), "1:1: the bracket of `required(` is never closed");
}

#[test]
fn valid_but_suspicious_syntax_causes_a_warning() {
    let none = |_: &Path| Err(io::ErrorKind::NotFound.into());
    for (text, expected) in [
        ("a = ab#cd", "m:1:5: `a`: a comment starts directly after this value"),
        ("a.b = [c//d]", "m:1:8: `a.b.1`: a comment starts directly after this value"),
        ("a = 'b'", "m:1:5: `a`: these quotes are part of the value"),
        ("a = “b”", "m:1:5: `a`: these quotes are part of the value"),
        ("a = \"x-${NAME}\"", "m:1:5: `a`: `${…}` is not expanded inside quotes"),
    ] {
        let text = format!("{text}\n]").replace("\n]", if text.contains('[') { "\n]" } else { "" });
        let document = load_document(Path::new("m"), &text, &[], &none).map_err(|_| ()).unwrap();
        assert!(document.warnings[0].to_string().starts_with(expected), "{:?}", document.warnings);
    }
}

#[test]
fn large_files_load_and_substitution_expansion_is_bounded() {
    let lines = 100_000;
    let text: String = (0..lines).map(|line| format!("k{line}=[{line}]\n")).collect();
    assert!(read(&text).ends_with("\"k99999\":[99999]}"));
    let added: String = (0..5_000).map(|line| format!("k += {line}\n")).collect();
    assert!(read(&added).ends_with(",4999]}"));
    let twice: String =
        (1..40).map(|k| format!("k{k} = ${{k{}}}${{k{}}}\n", k - 1, k - 1)).collect();
    assert!(read(&format!("k0 = abcdefgh\n{twice}")).ends_with("are nested too deeply"));
    let chain: String = (1..5_000).map(|k| format!("k{k} = ${{k{}}}\n", k + 1)).collect();
    assert!(read(&chain).ends_with("are nested too deeply"));
}

#[test]
fn include_and_key_nesting_depth_is_limited() {
    let deep = |end: &str| format!("{}{end}{}", "a {".repeat(20), "}".repeat(20));
    let files: Vec<_> =
        (0..15).map(|n| (format!("{n}"), deep(&format!("include \"{}\"", n + 1)))).collect();
    let mut files: Vec<_> =
        files.iter().map(|(name, text)| (name.as_str(), text.as_str())).collect();
    files.push(("main.conf", "include \"0\""));
    let found = read_all(&files, &[]);
    assert!(found.ends_with("includes deeper than 16 levels"), "{found}");
    let flat = format!("acl_file = x\nauth{} = 1", ".a".repeat(100_000));
    assert!(read(&flat).ends_with("nested deeper than 48 levels"));
}

fn json() -> impl proptest::strategy::Strategy<Value = Value> {
    use proptest::prelude::*;
    let scalar = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<i32>().prop_map(|quarters| Value::from(f64::from(quarters) / 4.0)),
        any::<String>().prop_map(Value::from),
    ];
    scalar.prop_recursive(4, 32, 5, |inner| {
        let fields = prop::collection::btree_map(any::<String>(), inner.clone(), 0..5);
        prop_oneof![
            prop::collection::vec(inner, 0..5).prop_map(Value::from),
            fields.prop_map(|fields| Value::Object(fields.into_iter().collect())),
        ]
    })
}

proptest::proptest! {
    #[test]
    fn any_json_value_parses_unchanged(value in json()) {
        let text = serde_json::json!({ "value": value });
        for text in [text.to_string(), format!("{text:#}")] {
            let none = |_: &Path| Err(io::ErrorKind::NotFound.into());
            let document = load_document(Path::new("m"), &text, &[], &none).map_err(|_| ()).unwrap();
            let found = document.value.to_json();
            proptest::prop_assert_eq!(&found["value"], &value);
            proptest::prop_assert!(document.errors.is_empty());
        }
    }
}
