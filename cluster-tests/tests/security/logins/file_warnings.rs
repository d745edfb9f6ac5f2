//! Common variations in hand-written files: which ones `config check` accepts or warns about.

use anyhow::Result;
use cluster_tests::harness::command;

use super::import::Etc;

const KEYS: &str = "api_key.bootstrap_file = file";
const USERS: &str = "authentication = [{ bootstrap_file = file, bootstrap_type = plain }]";

fn check(config: &str, file: &str) -> Result<String> {
    let etc = Etc::with(&[("spanmq.conf", &format!("\n{config}")), ("file", file)])?;
    let (out, error) =
        command(&["config", "check", &etc.path("spanmq.conf").display().to_string()], &[], b"", 0)?;
    Ok(out + &error)
}

#[test]
fn config_check_warns_of_likely_mistakes_with_line_and_remedy() -> Result<()> {
    for (config, file, advice) in [
        (
            KEYS,
            "# keys\nops:planted-secret # night shift\n",
            "line 2: the text from # on is part of the secret",
        ),
        (KEYS, "\"ops:planted-secret\"\n", "line 1: the quotes are part"),
        (USERS, "user_id,password,superuser\nann,planted,true\n", "call it is_superuser"),
        ("mqtt.session_expiry_interval = 7200", "", "write 7200s"),
        (
            r#"cluster.links = [{ name = eu, server = "h:1", topics = ["a/b, c/d"] }]"#,
            "",
            r#"write ["a/b", "c/d"]"#,
        ),
    ] {
        let shown = check(config, file)?;
        assert!(
            shown.contains(advice) && shown.contains("spanmq.conf:2") && !shown.contains("planted"),
            "{shown}"
        );
    }
    Ok(())
}

#[test]
fn config_check_accepts_common_file_variants_without_a_warning() -> Result<()> {
    for (config, file) in [
        (KEYS, "ops:ops-secret-123:Viewer\n"),
        (USERS, "user_id,password,is_superuser,note\nann,x1,false,\"Hall 2\nnorth\"\n"),
        (USERS, "Username;Password;is_superuser\nann;x1;no\nbob;x2;Yes\n"),
    ] {
        let shown = check(config, file)?;
        assert!(!shown.contains("line "), "{shown}");
    }
    Ok(())
}
