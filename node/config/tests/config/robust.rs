//! Checks that no configuration text crashes or hangs the process.

use proptest::prelude::*;
use spanmq_config::Flags;

use crate::common;
use crate::common::Files;

fn survives(text: &str) {
    let _ = Files::with_config(text).load(&[("SPANMQ_CLUSTER__LINKS", text)], Flags::default());
}

/// Generates text from HOCON fragments, which exercises the parser better than random strings.
fn fragments() -> impl Strategy<Value = String> {
    let words = [
        "{",
        "}",
        "[",
        "]",
        "=",
        ":",
        "+=",
        ",",
        "\n",
        "\"",
        "\"\"\"",
        "\\",
        "$",
        "${",
        "${?",
        "a",
        ".",
        "i",
        "include ",
        "include \"x\"",
        "#",
        "//",
        " ",
        "1",
        "-1e999",
        "mqtt",
        "cluster.links",
        "node.name",
        "\"a@b\"",
        "null",
        "true",
        "\r\n",
        "\u{feff}",
        "é",
        "...",
        "\u{85}",
        "5 s",
        "\\ud83d",
        "required(",
        "file(",
        ")",
        "/",
        "`",
        "@",
        "^",
        "0.0.0.0",
    ];
    proptest::collection::vec(proptest::sample::select(words.to_vec()), 0..60)
        .prop_map(|words| words.concat())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1_500, ..ProptestConfig::default() })]

    #[test]
    fn loading_arbitrary_text_as_configuration_never_panics(text in any::<String>()) {
        survives(&text);
    }

    #[test]
    fn loading_random_fragments_of_hocon_never_panics(text in fragments()) {
        survives(&text);
    }

    #[test]
    fn truncated_file_with_unclosed_braces_is_rejected(cut in 0_usize..GOOD.len()) {
        let text = &GOOD[..cut];
        let open = text.matches('{').count() != text.matches('}').count();
        let loaded = Files::with_config(text).load(&[], Flags::default());
        prop_assert!(!(open && loaded.is_ok()), "{text}");
    }
}

const GOOD: &str =
    "cluster { name = \"a\"\n links = [ { name = b, server = \"c:1\", topics = [\"x\"] } ] }";

#[test]
fn deep_nesting_does_not_overflow_the_stack() {
    for text in ["{".repeat(200_000), "[".repeat(200_000), format!("a{}=1", ".a".repeat(200_000))] {
        survives(&text);
        survives(&format!("x = {text}"));
        survives(&format!("x = ${{{text}}}"));
    }
    survives(&format!("a = {}1{}", "[".repeat(300), "]".repeat(300)));
    survives(&format!("a = {}", "${a} ".repeat(5_000)));
}

#[test]
fn long_substitution_chains_terminate() {
    let chain: String = (0..900).map(|index| format!("k{index} = ${{k{}}}\n", index + 1)).collect();
    survives(&chain);
}

#[test]
fn exponential_substitution_growth_is_rejected() {
    for prefix in ["", "x."] {
        let mut text = format!("{prefix}k0 = abcdefgh\n");
        for index in 1..40 {
            let below = index - 1;
            text.push_str(&format!(
                "{prefix}k{index} = ${{{prefix}k{below}}}${{{prefix}k{below}}}\n"
            ));
        }
        let errors = common::errors(&text);
        assert!(
            errors.len() == 1
                && errors[0].ends_with(": substitutions expand too much or are nested too deeply")
        );
    }
}

#[test]
fn substitutions_that_copy_a_million_small_values_are_rejected() {
    let text = format!("a = [{}]\nb = [{}]", "1,".repeat(1_000), "${a},".repeat(1_000));
    let errors = common::errors(&text);
    assert!(errors.len() == 1 && errors[0].contains("substitutions expand too much"), "{errors:?}");
}
