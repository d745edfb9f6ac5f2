//! Tests of the user database, hashes and imports. Suffixes such as `_a8` cite requirements in
//! docs/dev/rules.md.

use super::*;

const SALT: [u8; 16] = [
    0x01, 0x23, 0x45, 0x67, 0x89, 0xab, 0xcd, 0xef, 0x01, 0x23, 0x45, 0x67, 0x89, 0xab, 0xcd, 0xef,
];
const SALT_TEXT: &str = "0123456789abcdef0123456789abcdef";

fn digest(name: DigestName, salt_position: SaltPosition) -> HashScheme {
    HashScheme::Digest { name, salt_position }
}

fn sha256() -> HashScheme {
    digest(DigestName::Sha256, SaltPosition::Prefix)
}

fn pbkdf2() -> HashScheme {
    HashScheme::Pbkdf2 { mac: MacName::Sha256, iterations: 1000, dk_length: Some(20) }
}

fn fits(hash: &PasswordHash) -> bool {
    // Reuse one scratch buffer for all checks, as the password threads do.
    let mut scratch = Scratch::default();
    let mut fits = |password: &str| hash.verify(password.as_bytes(), &mut scratch);
    fits("secret") && !fits("Secret") && !fits("")
}

fn hashed(scheme: HashScheme) -> PasswordHash {
    scheme.hash(&"secret".into(), SALT, &mut Scratch::default()).unwrap()
}

#[test]
fn hashes_from_other_implementations_verify_a8() {
    use DigestName::*;
    let table = [
        (digest(Md5, SaltPosition::Prefix), "5211df07cd46b5585096e3714f622238"),
        (digest(Sha, SaltPosition::Prefix), "e58681c656e4b7879242e3ac8d733f4fa12e6f43"),
        (sha256(), "0BCCA54FE4BC681D31DD1922D1CF4E8E3D4548A4BCCA8FD33D47CBEC06FD41E0"),
        (
            digest(Sha512, SaltPosition::Prefix),
            "354ccaee459129d32b40c3e8fcf852dbd850a162843b16662b760f30524aaf65\
             aa1f77d43a8194da9018bbbc7d786b49e46e4decbc1080271cd0975cca23f0cd",
        ),
        (digest(Md5, SaltPosition::Disable), "5ebe2294ecd0e0f08eab7690d2a6ee69"),
        (
            HashScheme::Bcrypt { salt_rounds: 10 },
            "$2b$05$abcdefghijklmnopqrstuuOQiyCxlgf/oeuTqixKmWdcYUh4Hjl0a",
        ),
        (pbkdf2(), "ba3cfe6a89688633d4d8bc8ed833b6dacb1a0d2b"),
        (
            HashScheme::Pbkdf2 { mac: MacName::Md5, iterations: 10, dk_length: None },
            "a1105b110ff0dec1b88ca8d269d33c43",
        ),
        (HashScheme::Plain, "secret"),
    ];
    for (scheme, hash) in table {
        assert!(fits(&scheme.adopt(hash, SALT_TEXT).unwrap()), "{scheme:?}");
    }
}

#[test]
fn each_scheme_verifies_its_own_hashes_a8() {
    let macs = [MacName::Sha, MacName::Sha224, MacName::Sha384, MacName::Sha512];
    let mut schemes: Vec<_> = macs
        .map(|mac| HashScheme::Pbkdf2 { mac, iterations: 2, dk_length: None })
        .into_iter()
        .collect();
    for position in [SaltPosition::Disable, SaltPosition::Prefix, SaltPosition::Suffix] {
        schemes.extend(
            [DigestName::Md5, DigestName::Sha, DigestName::Sha256, DigestName::Sha512]
                .map(|name| digest(name, position)),
        );
    }
    schemes.extend([
        HashScheme::Argon2id,
        HashScheme::Plain,
        HashScheme::Bcrypt { salt_rounds: 5 },
    ]);
    for scheme in schemes {
        let hash = hashed(scheme);
        assert!(fits(&hash), "{scheme:?}");
        let user =
            User { user_id: "u".into(), password: hash, is_superuser: true, namespace: None };
        assert_eq!(User::from_record(&user.to_record()).unwrap(), user, "{scheme:?}");
    }
}

#[test]
fn superuser_flag_is_read_only_from_records_of_a_known_version() {
    for is_superuser in [true, false] {
        let (user_id, password) = (r#"","is_superuser":true"#.into(), hashed(sha256()));
        let record = User { user_id, password, is_superuser, namespace: None }.to_record();
        assert_eq!(User::is_superuser_in(&record), Some(is_superuser));
        assert_eq!(User::is_superuser_in(&record.replace(r#""v":"1""#, r#""v":"2""#)), None);
    }
}

#[test]
fn suffix_salt_is_appended_to_the_password_a8() {
    let hash = hashed(digest(DigestName::Sha256, SaltPosition::Suffix));
    let user = User { user_id: "u".into(), password: hash, is_superuser: false, namespace: None };
    assert!(user.to_record().contains("8639893c5bc760bf"), "{}", user.to_record());
}

#[test]
fn argon2id_hashes_use_19_mib_and_two_passes() {
    let hash = hashed(HashScheme::Argon2id);
    assert_eq!(hash.algorithm(), "argon2id");
    let user = User { user_id: "u".into(), password: hash, is_superuser: false, namespace: None };
    assert!(user.to_record().contains("$argon2id$v=19$m=19456,t=2,p=1$"));
}

#[test]
fn malformed_or_too_expensive_hashes_are_rejected() {
    let refused = [
        (sha256(), "abc"),
        (sha256(), "5ebe2294ecd0e0f08eab7690d2a6ee69"),
        (sha256(), "zz"),
        (pbkdf2(), ""),
        (
            HashScheme::Bcrypt { salt_rounds: 10 },
            "$2b$31$abcdefghijklmnopqrstuuOQiyCxlgf/oeuTqixKmWdcYUh4Hjl0a",
        ),
        (HashScheme::Bcrypt { salt_rounds: 10 }, "secret"),
        (HashScheme::Argon2id, "$argon2i$v=19$m=19456,t=2,p=1$c29tZXNhbHQ$aGFzaGhhc2hoYXNo"),
        (
            HashScheme::Argon2id,
            "$argon2id$v=19$m=4000000,t=2,p=1$c29tZXNhbHRzYWx0$aGFzaGhhc2hoYXNoaGFzaA",
        ),
    ];
    for (scheme, hash) in refused {
        let error = scheme.adopt(hash, SALT_TEXT).unwrap_err();
        assert!(hash.is_empty() || !error.to_string().contains(hash), "{error}");
    }
    for scheme in [
        HashScheme::Bcrypt { salt_rounds: 31 },
        HashScheme::Pbkdf2 { mac: MacName::Sha, iterations: 0, dk_length: None },
        HashScheme::Pbkdf2 { mac: MacName::Sha, iterations: 1, dk_length: Some(u32::MAX) },
    ] {
        assert!(
            matches!(
                scheme.hash(&"x".into(), SALT, &mut Scratch::default()),
                Err(BadHash::Parameters { .. })
            ),
            "{scheme:?}"
        );
    }
}

#[test]
fn dummy_hash_for_unknown_users_uses_the_configured_algorithm_and_never_matches() {
    let schemes = [HashScheme::Argon2id, HashScheme::Bcrypt { salt_rounds: 5 }, pbkdf2(), sha256()];
    for scheme in schemes {
        let (decoy, hash) = (scheme.decoy(), hashed(scheme));
        assert!(!decoy.verify(b"secret", &mut Scratch::default()));
        assert_eq!((decoy.algorithm(), decoy.is_quick()), (hash.algorithm(), hash.is_quick()));
    }
    // Check that the dummy hash used for unknown users is well-formed. A malformed one would be
    // rejected without the hashing delay, revealing that the user does not exist.
    for scheme in [HashScheme::Argon2id, HashScheme::Bcrypt { salt_rounds: 5 }, pbkdf2()] {
        let text = String::from_utf8(scheme.decoy().text()).unwrap();
        let value: serde_json::Value = serde_json::from_str(&text).unwrap();
        let hash = ["phc", "crypt", "hash"].iter().find_map(|field| value[field].as_str());
        assert!(scheme.adopt(hash.unwrap(), SALT_TEXT).is_ok(), "{text}");
    }
}

#[test]
fn a_user_is_found_by_name_or_client_id_a8() {
    let store = |id_type| {
        let mut store = UserStore::new(id_type);
        let password = hashed(sha256());
        store.insert(User { user_id: "ann".into(), password, is_superuser: true, namespace: None });
        store
    };
    let (by_name, by_client_id) = (store(UserIdType::Username), store(UserIdType::ClientId));
    assert!(by_name.find("x", Some("ann")).is_some_and(|user| user.is_superuser));
    assert!(by_name.find("ann", None).is_none() && by_name.find("ann", Some("bob")).is_none());
    assert!(by_client_id.find("ann", Some("bob")).is_some());
    assert!(by_client_id.find("x", Some("ann")).is_none());
}

#[test]
fn bootstrap_user_file_does_not_overwrite_existing_users_a8() {
    let mut store = UserStore::new(UserIdType::Username);
    let text = "user_id,password,is_superuser\nann,other,false\nbob,secret,false\n";
    store.insert(User {
        user_id: "ann".into(),
        password: hashed(sha256()),
        is_superuser: true,
        namespace: None,
    });
    assert_eq!(store.bootstrap(csv(text, ImportKind::Plain).unwrap()), 1);
    assert!(store.iter().all(|user| fits(&user.password)) && store.iter().count() == 2);
}

fn csv(text: &str, kind: ImportKind) -> Result<Vec<User>, ImportError> {
    import_csv(text, kind, &sha256(), || SALT)
}

fn json(text: &str, kind: ImportKind) -> Result<Vec<User>, ImportError> {
    import_json(text, kind, &sha256(), || SALT)
}

const HASH: &str = "0bcca54fe4bc681d31dd1922d1cf4e8e3d4548a4bcca8fd33d47cbec06fd41e0";

#[test]
fn csv_and_json_import_plain_and_hashed_passwords_a8() {
    let files = [
        (
            csv as fn(&str, ImportKind) -> _,
            ImportKind::Hash,
            format!("user_id,password_hash,salt,is_superuser\nann,{HASH},{SALT_TEXT},true\n"),
        ),
        (csv, ImportKind::Plain, "user_id,password,is_superuser\r\nann,secret,true\r\n".to_owned()),
        (
            csv,
            ImportKind::Plain,
            "\u{feff}note, is_superuser ,password,user_id\n\"a, b\",1,\"secret\",ann".to_owned(),
        ),
        (
            json,
            ImportKind::Hash,
            format!(
                r#"[{{"user_id":"ann","password_hash":"{HASH}","salt":"{SALT_TEXT}","is_superuser":true}}]"#
            ),
        ),
        (
            json,
            ImportKind::Plain,
            r#"[{"user_id":"ann","password":"secret","is_superuser":"true","note":[1]}]"#
                .to_owned(),
        ),
    ];
    for (import, kind, text) in files {
        let users = import(&text, kind).unwrap();
        assert_eq!(users.len(), 1, "{text}");
        assert!(
            users[0].user_id == "ann" && users[0].is_superuser && fits(&users[0].password),
            "{text}"
        );
    }
    let users = csv("user_id,password,namespace\na,x,ns1\nb,y,\n", ImportKind::Plain).unwrap();
    assert_eq!((users[0].namespace.as_deref(), users[1].namespace.as_deref()), (Some("ns1"), None));
    assert!(!users[0].is_superuser);
}

#[test]
fn hand_written_and_spreadsheet_csv_variants_are_accepted() {
    for text in [
        "user_id, password, is_superuser\nann, secret, true\n",
        "user_id ,password ,is_superuser\n ann ,secret ,true \n",
        "user_id;password;is_superuser\r\nann;secret;TRUE\r\n;;\r\n",
        "sep=;\nuser_id;password;is_superuser\nann;secret;1\n",
        "user_id\tpassword\tis_superuser\nann\tsecret\ttrue\n",
        "User_ID,Password,Is_Superuser,,\nann,secret,true,,\n,,,,\n",
        "user_id,password,is_superuser\nann, \"secret\" ,true,\n",
    ] {
        let users = csv(text, ImportKind::Plain).unwrap_or_else(|error| panic!("{text}: {error}"));
        assert_eq!(users.len(), 1, "{text}");
        assert!(users[0].user_id == "ann" && users[0].is_superuser, "{text}");
        assert!(fits(&users[0].password), "{text}");
    }
    let quoted = csv("user_id,password\n\" ann\",\"secret \"\n", ImportKind::Plain).unwrap();
    assert!(quoted[0].user_id == " ann" && !fits(&quoted[0].password));
    let longer = csv("user_id,password\nann,se,cret\n", ImportKind::Plain).unwrap_err();
    assert_eq!(longer, ImportError::BadLine { line: 2 });
}

#[test]
fn comment_lines_are_skipped_but_count_in_line_numbers() {
    let text = "# site 7\nuser_id,password\n#root,secret\nann,secret\n\"#7\",secret\n";
    let users = csv(text, ImportKind::Plain).unwrap();
    let names: Vec<_> = users.iter().map(|user| user.user_id.as_str()).collect();
    assert_eq!(names, ["ann", "#7"]);
    let faulty = "user_id,password\n\n#a,b\r\n\n# c\nann,\n";
    let missing = ImportError::MissingValue { entry: ImportedUser::Line(6), field: "password" };
    assert_eq!(csv(faulty, ImportKind::Plain).unwrap_err(), missing);
}

#[test]
fn plain_password_is_never_stored_a9() {
    for kind in [ImportKind::Plain, ImportKind::Hash] {
        let text = "user_id,password,password_hash\nann,secret,secret\n";
        let users = import_csv(text, kind, &HashScheme::Plain, || SALT).unwrap();
        assert!(fits(&users[0].password));
        let record = users[0].to_record();
        assert!(!record.contains("secret") && record.contains(SALT_TEXT), "{record}");
        assert!(!format!("{:?}", users[0]).contains(SALT_TEXT));
    }
}

#[test]
fn import_errors_report_the_line_but_no_content_a8() {
    let line = ImportedUser::Line;
    let table = [
        (csv("", ImportKind::Plain), ImportError::MissingColumn { column: "user_id" }),
        (
            csv("user_id,password_hash\n", ImportKind::Plain),
            ImportError::MissingColumn { column: "password" },
        ),
        (
            csv("user_id,password\na,hush\n\nb\n", ImportKind::Plain),
            ImportError::BadLine { line: 4 },
        ),
        (
            csv("user_id,password\n,hush\n", ImportKind::Plain),
            ImportError::MissingValue { entry: line(2), field: "user_id" },
        ),
        (
            csv("user_id,password\na,b\nhush,\n", ImportKind::Plain),
            ImportError::MissingValue { entry: line(3), field: "password" },
        ),
        (
            csv("user_id,password,is_superuser\na,b,hush\n", ImportKind::Plain),
            ImportError::BadFlag { entry: line(2) },
        ),
        (
            csv("user_id,password\na,b\na,hush\n", ImportKind::Plain),
            ImportError::Duplicate { entry: line(3) },
        ),
        (
            json("[\n{\"user_id\":\"a\",\"password\":hush}]", ImportKind::Plain),
            ImportError::BadJson { line: 2, column: 27 },
        ),
        (json("{}", ImportKind::Plain), ImportError::BadJson { line: 1, column: 0 }),
        (
            json(r#"[{"user_id":"a","password":"b"},{"user_id":"hush"}]"#, ImportKind::Plain),
            ImportError::MissingValue { entry: ImportedUser::Element(2), field: "password" },
        ),
        (
            json(r#"[{"user_id":"a","password":"b","is_superuser":7}]"#, ImportKind::Plain),
            ImportError::BadFlag { entry: ImportedUser::Element(1) },
        ),
    ];
    for (found, expected) in table {
        let error = found.unwrap_err();
        assert_eq!(error, expected);
        assert!(!format!("{error} {error:?}").contains("hush"), "{error}");
    }
    let open = csv("user_id,password\na,\"b\nc,d\n", ImportKind::Plain).unwrap_err();
    assert_eq!(open, ImportError::BadLine { line: 2 }, "an unterminated quote");
    let error = csv("user_id,password_hash\na,hush\n", ImportKind::Hash).unwrap_err();
    assert!(matches!(error, ImportError::BadHash { entry: ImportedUser::Line(2), .. }), "{error}");
}

#[test]
fn user_record_of_an_unknown_version_is_rejected_without_quoting_it_a9() {
    let error = User::from_record(r#"{"v":"2","user_id":"hush"}"#).unwrap_err();
    assert!(!format!("{error} {error:?}").contains("hush"));
}

#[test]
fn new_password_that_bcrypt_would_truncate_gets_argon2id() {
    let bcrypt = HashScheme::Bcrypt { salt_rounds: 5 };
    assert_eq!(bcrypt.covering(&"x".repeat(72).into()), bcrypt);
    assert_eq!(bcrypt.covering(&"x".repeat(73).into()), HashScheme::Argon2id);
    assert_eq!(sha256().covering(&"x".repeat(73).into()), sha256());
}
