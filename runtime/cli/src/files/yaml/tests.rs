//! Tests of the YAML reader, including the cases on which YAML libraries are known to disagree.

use serde_json::json;

use super::*;

fn read(text: &str) -> Result<Vec<Value>, String> {
    documents(text).and_then(Iterator::collect).map_err(|error| error.to_string())
}

fn parsed(text: &str) -> Value {
    read(text).expect(text).remove(0)
}

#[track_caller]
fn assert_refused(text: &str, cause: &str) {
    let error = read(text).expect_err(cause);
    assert!(error.contains(cause), "{error}");
}

#[test]
fn text_that_yaml_1_1_reads_as_a_boolean_a_number_or_a_date_stays_text() {
    for text in "no NO yes on Off y 0755 -007 089 22:22 1:30.5 1_000 0XFF 2026-01-05 inf".split(' ')
    {
        assert_eq!(parsed(&format!("{text}: {text}")), json!({ text: text }));
    }
}

#[test]
fn commit_hash_with_too_large_an_exponent_stays_text() {
    assert_eq!(parsed("[73e4812, 1e3]"), json!(["73e4812", 1000.0]));
}

#[test]
fn scalars_have_the_types_of_yaml_1_2() {
    assert_eq!(
        parsed("[~, NULL, True, 0o17, 0x1f, -5, +.5, '1', !!str 1, !!int '1', !!float 1, {1: }]"),
        json!([null, null, true, 15, 31, -5, 0.5, "1", "1", 1, 1.0, {"1": null}])
    );
    assert_eq!(parsed("[18446744073709551615, -9223372036854775808]"), json!([u64::MAX, i64::MIN]));
}

#[test]
fn unusable_value_is_refused_with_its_line() {
    for (value, cause) in [
        ("18446744073709551616", "an integer has more than 64 bits"),
        (&"9".repeat(50), "an integer has more than 64 bits"),
        ("0x10000000000000000", "an integer has more than 64 bits"),
        ("-.inf", "-.inf is not a valid JSON number"),
        ("!Ref name", "the YAML tag !Ref is not supported"),
        ("!!int 1.5", "the value does not match its tag !!int"),
        ("{[a]: b}", "a key must be a string"),
        ("{<<: text}", "`<<` takes a mapping"),
        ("[cat, -]", "a lone - in brackets needs quotes"),
        ("&a [*a]", "an alias is inside its own anchor"),
        ("'a\u{2028}  b'", "some programs read the character U+2028"),
    ] {
        assert_refused(&format!("a: 1\nb: {value}\n"), &format!("line 2: {cause}"));
    }
}

#[test]
fn block_scalar_at_the_end_of_a_file_gains_no_line_feed() {
    assert_eq!(parsed("a: |\n  one\n  two"), json!({"a": "one\ntwo"}));
    assert_eq!(parsed("a: |\r  one\r\n  two\n"), json!({"a": "one\ntwo\n"}));
}

#[test]
fn brackets_and_quoted_text_may_continue_without_indentation() {
    assert_eq!(parsed("a: [\n  1,\n2\n]\nb: \"c\nd\"\n"), json!({"a": [1, 2], "b": "c d"}));
}

#[test]
fn repeated_key_is_refused_or_listed() {
    assert_refused("a: 1\nb: 2\na: 3\n", "line 3: duplicate entry with key \"a\"");
    assert_refused("{1: a, '1': b}", "duplicate entry with key \"1\"");
    let documents = foreign("- {a: 1, a: !Ref b, <<: {c: 1}, <<: {c: 2}}").expect("it is read");
    assert_eq!(documents[0].value, json!([{"a": {"!Ref": "b"}, "c": 2}]));
    assert_eq!(documents[0].repeated, ["[0].a", "[0].<<"]);
}

#[test]
fn own_keys_override_merges_and_earlier_merges_override_later_ones() {
    let list = parsed(
        "- &base {dry_run: true, region: eu}\n\
         - &mid {<<: *base, region: us, table: orders}\n\
         - &top {limit: 5, <<: *mid}\n\
         - {inner: [{<<: [{limit: 1}, *top, *base]}]}\n\
         - {region: ap, <<: *base}\n",
    );
    let expected =
        |limit| json!({"dry_run": true, "region": "us", "table": "orders", "limit": limit});
    assert_eq!(list[2], expected(5));
    assert_eq!(list[3]["inner"][0], expected(1));
    assert_eq!(list[4]["region"], "ap");
}

#[test]
fn alias_refers_to_the_latest_anchor_of_its_document() {
    assert_eq!(parsed("[&a 1, *a, &a 2, &b 3, *a, &a 4]"), json!([1, 1, 2, 3, 2, 4]));
    assert_refused("&a 1\n---\n*a\n", "line 3");
}

#[test]
fn alias_expansion_is_limited() {
    let level = |n: usize| format!("- &a{} [{}]\n", n + 1, format!("*a{n},").repeat(9));
    let levels: String = (0..30).map(level).collect();
    let long = format!("- &a {}\n- [{}]", "x".repeat(1 << 20), "*a, ".repeat(10_000));
    for text in [format!("- &a0 []\n{levels}"), long] {
        assert_refused(&text, "aliases expand the file by more than 128 MiB");
    }
}

#[test]
fn documents_share_the_limit_on_alias_expansion() {
    let document = format!("---\n- &a {}\n- [{}]\n", "x".repeat(1 << 16), "*a,".repeat(1_500));
    let text = document.repeat(2);
    let are_read = Reader::new(&text, Origin::Own).expect("text").take(2).map(|it| it.is_ok());
    assert_eq!(Vec::from_iter(are_read), [true, false]);
}

#[test]
fn every_kind_of_nesting_counts() {
    let kinds: [fn(usize) -> String; 5] = [
        |depth| "[\"]\", ']', # ]\n".repeat(depth) + &"]".repeat(depth),
        |depth| "{a: ".repeat(depth) + &"}".repeat(depth),
        |depth| "- ".repeat(depth),
        |depth| (0..depth).map(|level| format!("{}a:\n", " ".repeat(level))).collect(),
        |depth| {
            let levels = (2..depth).map(|level| format!("- &a{level} [*a{}]\n", level - 1));
            format!("- &a1 []\n{}", String::from_iter(levels))
        },
    ];
    for nested in kinds {
        assert!(read(&nested(MAX_DEPTH)).is_ok(), "{}", nested(3));
        assert_refused(&nested(MAX_DEPTH + 1), "more than 128 levels");
        assert_refused(&nested(2_000), "more than 128 levels");
    }
}

#[test]
fn limit_on_values_is_for_each_document() {
    let mut reader = Reader::new("[1, 2]\n---\n[1, 2]\n---\n[1, 2]", Origin::Own).expect("text");
    reader.values = MAX_VALUES;
    assert!(reader.next().is_some_and(|document| document.is_ok()));
    reader.values = MAX_VALUES - 3;
    assert!(reader.node(0).is_ok());
    reader.values = MAX_VALUES - 2;
    let error = reader.node(0).err().expect("one value too many").to_string();
    assert!(error.contains("line 5: a document has more than 2000000 values"), "{error}");
}

#[test]
fn foreign_documents_share_one_limit_on_values() {
    let aliases = format!("- &a [{}]\n- [{}]", "1,".repeat(1_100), "*a,".repeat(1_000));
    let error = foreign(&format!("{aliases}\n---\n{aliases}")).expect_err("2.2 million values");
    assert!(error.detail.contains("the input has more than 2000000 values"), "{error}");
}

#[test]
fn line_is_that_of_the_key_or_of_its_closest_parent() {
    let text = "# none\n---\n---\n- a: 1\n- b:\n    - x\n    - y\n  c: 2\n";
    let lines = [&["1", "b"][..], &["1", "b", "1"], &["1", "c"], &["1", "d"], &["7"]];
    assert_eq!(lines.map(|path| line_of(text, 1, path)), [5, 7, 8, 5, 4].map(Some));
}
