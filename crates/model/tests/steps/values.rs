//! An expression has the result that its author means, or it fails and shows the right form.

use std::{error::Error, sync::Arc};

use capstan_model::requests::{
    json::JsonText,
    steps::{Data, Expression, FORM_TYPE, Scope, Template},
};

fn scope(item: &str) -> Scope {
    Scope {
        others: [("item".into(), JsonText::try_from(Arc::from(item)).unwrap())].into(),
        ..Scope::default()
    }
}

fn render(text: &str, scope: &Scope) -> Result<String, Box<dyn Error>> {
    Ok(Data::Text(Template::parse(text)?).render(scope)?.to_string())
}

/// Each line is `ITEM ; SOURCE ; RESULT`, where `!` begins a part of an error.
fn check(table: &str, evaluate: impl Fn(&str, &Scope) -> Result<String, Box<dyn Error>>) {
    let wrong = table.trim().lines().filter_map(|line| {
        let [item, source, expected] = Vec::from_iter(line.split(" ; ").map(str::trim)).try_into().unwrap();
        match (evaluate(source, &scope(item)).map_err(|error| error.to_string()), expected.strip_prefix('!'))
        {
            (Ok(result), None) if result == expected => None,
            (Err(error), Some(part)) if error.replace(source, "").contains(part) => None,
            (result, _) => Some(format!("{line}: {result:?}\n")),
        }
    });
    let wrong = String::from_iter(wrong);
    assert!(wrong.is_empty(), "{wrong}");
}

#[test]
fn a_condition_never_takes_the_other_branch() {
    let table = r#"
        "5"        ; item > 90                   ; false
        " 100 "    ; 90 < item <= 100            ; true
        "100"      ; item > '90'                 ; true
        "0.5"      ; item < 1                    ; true
        "95%"      ; item > 90                   ; !| int
        "100%"     ; item > '90%'                ; !| int
        ""         ; item < 90                   ; !cannot compare
        null       ; item < 90                   ; !item has no value
        [1]        ; item > 0                    ; !| length
        "200"      ; item == 200                 ; true
        200        ; item != '200'               ; false
        "200"      ; item in [200, 204]          ; true
        "200"      ; item not in [200, 204]      ; false
        "200"      ; item is eq 200              ; true
        "007"      ; item == '7'                 ; false
        "none"     ; item == 0                   ; false
        ["1"]      ; item == [1]                 ; true
        ["a"]      ; item == 'a'                 ; !| first
        ["b",["a"]] ; item != 'a'                ; !| first
        ["b"]      ; item == 'a'                 ; false
        "[]"       ; item == []                  ; !| fromjson
        "1.10"     ; item == 1.1                 ; !| float
        1.10       ; item == '1.10'              ; true
        1.10       ; item == '1.1'               ; !| float
        1.10       ; item == 1.1                 ; true
        "1.10"     ; item > '1.9'                ; !| split('.')
        "1.10"     ; item | split('.') > [1, 9]  ; true
        "v1.10.0"  ; item > 'v1.9.3'             ; true
        "2026-12-01" ; item > '2026-09-30'       ; true
        "b"        ; item > 'a'                  ; true
        "5"        ; item + item > 20            ; !| int
        "5"        ; item + 1 == 6 == 11 - item  ; true
        "false"    ; item                        ; false
        "false"    ; item and 1 == 1             ; false
        "False"    ; not item                    ; true
        "False"    ; item == 'false'             ; true
        "true"     ; 1 == 1 and item             ; true
        "true"     ; item == true                ; true
        "false"    ; (1 if item else 2) == 2     ; true
        "no"       ; item and true               ; !compare it with ==
        "0"        ; not item                    ; !compare it with ==
        0.00       ; not item                    ; true
        "yes"      ; item == true                ; !in quotes
        "main"     ; item and item != 'dev'      ; true
        "main"     ; item                        ; !not true or false
        "b"        ; item == 'a' or 'c'          ; !x in [
        {}         ; item.a is none              ; !item.a has no value
        {}         ; 'x' in item.a               ; !item.a has no value
        {}         ; item.a | length == 0        ; !item.a has no value
        {}         ; item.a.b is defined         ; false
        {"b":1}    ; item.a == 1 or item.b == 1  ; true
        {"b":2}    ; item.a == 1 or item.b == 1  ; !item.a has no value
    "#;
    check(table, |source, scope| Ok(Expression::parse(source)?.holds(scope)?.to_string()));
}

#[test]
fn a_value_is_neither_changed_nor_invented() {
    let table = r#"
        null          ; web:${{ item | default('stable') }}        ; "web:stable"
        null          ; web:${{ item }}                            ; !| default
        null          ; ${{ 'web:' ~ item }}                       ; !| default
        null          ; ${{ item | upper }}                        ; !| default
        null          ; ${{ item }}                                ; null
        null          ; ${{ item | tojson }}                       ; "null"
        [null,1]      ; ${{ item | join(',') }}                    ; !| reject('none')
        [null,1]      ; ${{ item | reject('none') | join(',') }}   ; "1"
        {}            ; ${{ item.hosts | pluck('name') }}          ; !item.hosts has no value
        {}            ; ${{ item.hosts | join }}                   ; !item.hosts has no value
        {}            ; ${{ item.a[0].b[1:] | lower | default(1) }} ; 1
        [{"a":1}]     ; ${{ item | selectattr('b', 'eq', 1) }}     ; !has no value
        [{"a":"1"},{}] ; ${{ item | selectattr('a', 'eq', 1) }}    ; [{"a":"1"}]
        [{"a":"false"}] ; ${{ item | selectattr('a') }}            ; []
        ["0","","a"]  ; ${{ item | select }}                       ; ["0","a"]
        "a,b"         ; ${{ item | join(' ') }}                    ; !| split(',')
        {"v":1.10}    ; v${{ item.v }} ${{ item.v ~ '' }} ${{ item.v | string }} ; "v1.10 1.10 1.10"
        {"b": 1e3, "a": [1.0]} ; ${{ item }}                       ; {"a":[1.0],"b":1e3}
        "[12345678901234567890123, 2.50]" ; ${{ item | fromjson }} ; [12345678901234567890123,2.50]
        2.50          ; ${{ [item + 1, -item, item | int] }}       ; [3.5,-2.5,2]
        ["9","10"]    ; ${{ [item | max, item | min, item | sum] }} ; ["10","9",19]
        ["10","9"]    ; ${{ item | sort }}                         ; ["9","10"]
        ["1.9.0","1.10.0"] ; ${{ item | sort(reverse=true) }}      ; ["1.10.0","1.9.0"]
        ["1.9","1.10"] ; ${{ item | sort }}                        ; !cannot compare
        [{"a":2.50},{"a":1}] ; ${{ item | sort(attribute='a') | pluck('a') }} ; [1,2.50]
        ["b","A","a"] ; ${{ item | sort | unique }}                ; ["A","b"]
        "0"           ; ${{ item or '5' }}                         ; "0"
        ""            ; ${{ item or '5' }}                         ; "5"
        "1"           ; ${{ item + '2' ~ ('x' if false) }}         ; "12"
        ["a","b"]     ; ${{ (item + ['c'])[1:] ~ item[-1] }}       ; "[\"b\", \"c\"]b"
    "#;
    check(table, render);
}

#[test]
fn only_the_part_of_an_output_that_had_a_secret_cannot_be_used() {
    let table = r#"
        "***\ufdd0-1.sql"          ; ${{ item }}                       ; !contains a secret
        "***\ufdd0-1.sql"          ; ${{ item[:2] }}                   ; !contains a secret
        ["***\ufdd0"]              ; ${{ 'postgres' in item }}         ; !contains a secret
        ["***\ufdd0"]              ; ${{ item | string }}              ; !contains a secret
        [{"a":1,"b":"***\ufdd0"}]  ; ${{ item }}                       ; !contains a secret
        [{"a":1,"b":"***\ufdd0"}]  ; ${{ item | pluck('a') }}          ; [1]
        "***"                      ; ${{ item }}                       ; "***"
    "#;
    check(table, render);
}

#[test]
fn a_value_in_a_body_stays_one_value() {
    let table = r#"
        "a \"b\"\n\\"  ; {"t\"": "<${{ item }}>"}                 ; {"t\"": "<a \"b\"\n\\>"}
        "\""           ; [${{ item | tojson }}, "${{ item }}"]    ; ["\"", "\""]
        "\""           ; ["${{ (item | tojson)[1:-1] }}"]         ; ["\""]
        null           ; {"n": ${{ item }}}                       ; {"n": null}
        "1,2"          ; {"n": [${{ item }}]}                     ; {"n": [1,2]}
        "1,\"b\":2"    ; {"a": ${{ item }}}                       ; !put it in quotes
        "\""           ; [info] "${{ item }}"                     ; [info] """
        "x&c=d e"      ; a=${{ item }}&${{ item[2:5] }}           ; a=x%26c%3Dd%20e&c=d
    "#;
    let args = [("headers".into(), JsonText::string(&format!("Content-Type: {FORM_TYPE}")))].into();
    check(table, |text, scope| Ok(Template::parse(text)?.render_body(scope, &args)?));
}

#[test]
fn work_is_bounded_but_suffices_for_the_longest_list() {
    let hosts = serde_json::json!(Vec::from_iter((0..9_990).map(|number| format!("host-{number}.example"))));
    let hosts = scope(&hosts.to_string());
    let difference = render("${{ item | reject('in', item[1:] | sort | unique) }}", &hosts);
    assert_eq!(difference.unwrap(), r#"["host-0.example"]"#);
    let too_much = [
        format!("${{{{ item {} | length }}}}", "| string | list ".repeat(30)),
        "${{ item | select('in', range(99999)) }}".to_owned(),
        "${{ item | sort(attribute=item | join(',')) }}".to_owned(),
        "${{ item | length }}".repeat(100),
    ];
    for text in too_much {
        assert!(render(&text, &hosts.clone()).unwrap_err().to_string().contains(" more than "), "{text}");
    }
    let sum = |policy| render(&format!("${{{{ 0{} }}}}", "+1".repeat(policy)), &hosts);
    assert_eq!(sum(200).unwrap(), "200");
    assert!(sum(1_000).unwrap_err().to_string().contains("more than 256 operators"));
}
