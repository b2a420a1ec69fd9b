//! Tests of `indelible certs`, and of certificates that openssl has made.

use std::fs;
use std::path::Path;

use libtest_mimic::{Failed, Trial};

use crate::support::exit::{CONFIG, MISSING};
use crate::support::need::Need;
use crate::support::{Output, Run, command, data, indelible, test, test_if};

const OPENSSL: &[Need] = &[Need::Program("openssl")];

const P256: &str = "ec -pkeyopt ec_paramgen_curve:P-256";

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("network::certificates::ca_rotation_covers_all_certificates", rotation),
        test("network::certificates::only_a_restored_cluster_shares_the_authority", restored),
        test("network::certificates::certs_node_ignores_an_unrelated_variable", file_in_variable),
        test("network::certificates::certs_node_keeps_a_certificate_after_a_typo", typos),
        test_if("network::certificates::ca_created_by_openssl_can_sign", OPENSSL, authorities),
        test_if("network::certificates::unusable_ca_changes_no_files", OPENSSL, useless),
        test_if("network::certificates::unsupported_files_are_explained", OPENSSL, unsupported),
    ]
}

/// Runs the program in this folder.
fn run(folder: &Path, line: &str) -> Result<Output, Failed> {
    indelible(line).current_dir(folder).run()
}

/// Runs a shell script in this folder. `$root NEWKEY` makes `ca.crt` and `ca.key`.
fn shell(folder: &Path, script: &str) -> Result<(), Failed> {
    let root = "openssl req -x509 -nodes -subj /O=Firm/CN=Root -days 999 -keyout ca.key \
                -out ca.crt -addext keyUsage=keyCertSign -newkey";
    fs::create_dir_all(folder)?;
    let mut shell = command("sh", "-ec");
    shell.arg(script).env("root", root).env("p256", P256).current_dir(folder);
    shell.run()?.success().map(drop)
}

fn make(folder: &Path) -> Result<Output, Failed> {
    run(folder, "certs make --replicas=127.0.0.1:1")
}

/// Fails if `certs make` skips a folder that the cluster file does not list, is silent about a
/// client that lacks the new authority, or keeps a certificate whose key does not fit.
async fn rotation() -> Result<(), Failed> {
    let data = data()?;
    let folder = data.path();
    make(folder)?.success()?;
    run(folder, "certs node 3")?.success()?;
    run(folder, "certs client ann")?.success()?;
    assert_eq!(make(folder)?.err, "", "nobody is out of date");
    shell(folder, "mv certs/ca certs/old")?;
    let first = make(folder)?.fails(0, "run `indelible certs client ann --out certs`")?.out;
    assert_eq!(first.matches("(kept, with a new ca.crt)").count(), 2, "{first}");
    shell(folder, "rm certs/node-3/node.crt; cp certs/node-3/node.key certs/node-0")?;
    let second = make(folder)?.prints(0, "not in the cluster file, as node-3.room")?.out;
    assert_eq!(second.matches("(new)").count(), 2, "{second}");
    Ok(())
}

/// Fails if `certs` compares only the names of the clusters, if it needs a certificate that was
/// removed for a renewal, or if it accepts the folder of an unrelated cluster.
async fn restored() -> Result<(), Failed> {
    let file = |cluster: &str, tls_name: &str| {
        let node = format!("id = 0\naddress = \"127.0.0.1:1\"\ntls_name = \"{tls_name}\"");
        format!("cluster = \"{cluster}\"\n[[node]]\n{node}\n")
    };
    // The member's name in the old and the new cluster, a change to the folder, and the verdict.
    let cases = [
        ("node-0.room", "node-0.room", "true", true),
        ("node-0.room", "node-1.room", "rm -r certs/node-0", true),
        ("db.example", "db.example", "true", true),
        ("db.example", "db.example", "rm certs/node-0/node.crt", true),
        ("node-0.room", "node-0.hall", "true", false),
        ("node-0.room", "node-0.hall", "rm -r certs/node-0", false),
        ("db.example", "other.example", "true", false),
    ];
    for (old_name, new_name, script, is_accepted) in cases {
        let data = data()?;
        let folder = data.path();
        fs::write(folder.join("room.toml"), file("room", old_name))?;
        fs::write(folder.join("hall.toml"), file("hall", new_name))?;
        run(folder, "certs make -f room.toml")?.success()?;
        shell(folder, &format!("{script}; cp -r certs before"))?;
        let made = run(folder, "certs make -f hall.toml")?;
        let added = run(folder, "certs node 1 -f hall.toml")?;
        if is_accepted {
            made.prints(0, &format!("as {new_name},"))?;
            added.prints(0, "as node-1.hall,")?;
            shell(folder, "diff -r certs/ca before/ca")?;
        } else {
            made.fails(CONFIG, "`tls_name`")?;
            added.fails(CONFIG, "belongs to cluster \"room\"")?;
            shell(folder, "diff -r certs before")?;
        }
    }
    Ok(())
}

/// Fails if a missing or unrelated file in `INDELIBLE_CLUSTER_FILE` stops `certs node` or is ignored
/// silently, if that file is ignored when passed with `-f`, or if a restored cluster's is ignored.
async fn file_in_variable() -> Result<(), Failed> {
    let data = data()?;
    let folder = data.path();
    make(folder)?.success()?;
    let unrelated = "cluster = \"hall\"\n[[node]]\nid = 0\naddress = \"127.0.0.1:1\"\n";
    fs::write(folder.join("unrelated"), unrelated)?;
    fs::write(folder.join("restored"), format!("{unrelated}tls_name = \"node-0.room\"\n"))?;
    let issue = |file: &str, flags: &str| {
        let mut command = indelible(&format!("certs node 3 {flags}"));
        command.current_dir(folder).env("INDELIBLE_CLUSTER_FILE", file).run()
    };
    for (file, status) in [("unrelated", CONFIG), ("missing", MISSING)] {
        let warning = format!("ignoring INDELIBLE_CLUSTER_FILE={file}");
        let issued = issue(file, "")?.prints(0, "as node-3.room,")?.fails(0, &warning)?;
        assert!(!issued.err.contains("new CA"), "{issued:?}");
        issue(file, &format!("-f {file}"))?.fails(status, "")?;
    }
    assert_eq!(issue("restored", "")?.prints(0, "as node-3.hall,")?.err, "");
    Ok(())
}

/// Fails if `certs node` changes any file after a typo in the cluster file that the variable names,
/// or if it renames a certificate while it ignores the variable.
async fn typos() -> Result<(), Failed> {
    let data = data()?;
    let folder = data.path();
    let node = "[[node]]\nid = 0\naddress = \"127.0.0.1:1\"\n";
    let good = format!("cluster = \"room\"\n{node}tls_name = \"second-0.room\"\n");
    fs::write(folder.join("good"), &good)?;
    fs::write(folder.join("invalid"), format!("{good}[tls]\nadmins = [\"ops]\n"))?;
    fs::write(folder.join("unrelated"), format!("cluster = \"hall\"\n{node}"))?;
    fs::write(folder.join("renamed"), format!("cluster = \"room\"\n{node}"))?;
    run(folder, "certs make -f good")?.success()?;
    shell(folder, "cp -r certs before")?;
    let issue = |file: &str, ids: &str| {
        let mut command = indelible(&format!("certs node {ids}"));
        command.current_dir(folder).env("INDELIBLE_CLUSTER_FILE", file).run()
    };
    issue("invalid", "2")?.fails(CONFIG, "cluster file invalid")?;
    for file in ["missing", "unrelated"] {
        let output = issue(file, "2 0")?.fails(CONFIG, "a certificate for \"second-0.room\"")?;
        output.fails(CONFIG, "pass the cluster file with -f")?;
    }
    shell(folder, "diff -r certs before")?;
    issue("missing", "0 -f renamed")?.prints(0, "as node-0.room,").map(drop)
}

/// Fails if `certs` reads only PKCS #8 keys, assumes the subject of its own authorities, or leaves
/// out the authority key identifier.
async fn authorities() -> Result<(), Failed> {
    let traditional = "openssl pkey -in ca.key -traditional -out key; mv key ca.key";
    let intermediate = "$root $p256; mv ca.crt root.crt; mv ca.key root.key
        openssl req -x509 -nodes -subj /CN=Middle -days 200 -keyout ca.key -out middle.crt \
            -addext keyUsage=keyCertSign -newkey $p256 -CA root.crt -CAkey root.key
        cat root.crt middle.crt >ca.crt";
    let scripts = [
        "true".to_owned(),
        format!("$root $p256; {traditional}"),
        format!("$root rsa:2048; {traditional}"),
        "$root ec -pkeyopt ec_paramgen_curve:P-384".to_owned(),
        "$root ed25519".to_owned(),
        intermediate.to_owned(),
    ];
    for script in scripts {
        let data = data()?;
        let folder = data.path();
        shell(&folder.join("certs/ca"), &script)?;
        make(folder)?.success()?;
        run(folder, "certs node 3")?.prints(0, "as node-3.room")?;
        run(folder, "certs client ann")?.success()?;
        let verify = "openssl verify -x509_strict -CAfile ca/ca.crt -purpose";
        shell(&folder.join("certs"), &format!("{verify} sslserver node-*/node.crt"))?;
        shell(&folder.join("certs"), &format!("{verify} sslclient */node.crt */client.crt"))?;
        if script == intermediate {
            let line = "(the expiry date of the issuing CA \"CN=Middle\") (199 days left)";
            run(folder, "certs show certs/node-0")?.prints(0, line)?;
        }
    }
    Ok(())
}

/// Fails if `certs` writes a certificate before it has verified it, or replaces a `ca.key`.
async fn useless() -> Result<(), Failed> {
    let cases = [
        ("cp ../node-0/node.key ca.key", CONFIG, "ca.key does not match the certificate"),
        ("cp ../node-0/node.key ca.key; cp ../node-0/node.crt ca.crt", CONFIG, "must have CA:TRUE"),
        (
            "$root $p256 -subj /DC=com/DC=firm/CN=Root",
            CONFIG,
            "has repeated or multi-valued attributes",
        ),
        (
            "$root $p256 -addext 'nameConstraints=permitted;DNS:firm'",
            CONFIG,
            "X.509 validation failed",
        ),
        ("rm ca.crt", MISSING, "contains ca.key but no ca.crt"),
    ];
    for (script, status, why) in cases {
        let data = data()?;
        let folder = data.path();
        make(folder)?.success()?;
        shell(&folder.join("certs/ca"), script)?;
        shell(folder, "cp -r certs before")?;
        make(folder)?.fails(status, why)?;
        run(folder, "certs client ann")?.fails(status, why)?;
        shell(folder, "diff -r certs before")?;
    }
    Ok(())
}

/// Fails if a message shows a value of rustls in place of the cause, or names the wrong file.
async fn unsupported() -> Result<(), Failed> {
    let prelude = "echo subjectAltName=DNS:ann >ext
        key() { openssl req -new -nodes -subj /CN=ann -keyout tls.key -out csr -newkey \"$@\"; }
        sign() { openssl x509 -req -in csr -CA ca.crt -CAkey ca.key -out tls.crt \"$@\"; }
        $root $p256; key $p256; sign -extfile ext";
    let encrypt = "openssl pkey -in tls.key -aes128 -passout pass:example -out key";
    let cases = [
        (
            "sign -extfile ext -sha512",
            "tls.crt: the certificate is invalid: the signature algorithm",
        ),
        ("sign -extfile ext -sha1", "is not supported; reissue the certificate using"),
        ("echo keyUsage=digitalSignature >ext; sign -extfile ext", "DNS name in subjectAltName"),
        ("sign", "subjectAltName"),
        ("echo 1.2.3=critical,DER:0500 >>ext; sign -extfile ext", "critical extension 1.2.3 is"),
        ("cp ca.crt tls.crt; cp ca.key tls.key", "tls.crt: this is a CA certificate"),
        ("key rsa:1024; sign -extfile ext", "tls.key: the key algorithm (RSA with 1024 bits)"),
        ("key ed448; sign -extfile ext", "tls.key: the key algorithm (ed448) is not supported"),
        ("$root ec -pkeyopt ec_paramgen_curve:P-521; sign -extfile ext", "the curve secp521r1"),
        (
            "$root $p256 -subj /CN=Other",
            "append the certificate of its issuer \"O=Firm, CN=Root\" to this file",
        ),
        (&format!("{encrypt}; mv key tls.key"), "tls.key: the key is encrypted with a passphrase"),
        (&format!("{encrypt} -traditional; mv key tls.key"), "encrypted with a passphrase"),
        ("openssl x509 -in ca.crt -outform der -out der; mv der ca.crt", "is binary, not PEM"),
        ("cp csr tls.crt", "tls.crt: cannot load the certificate: found a PEM block of type"),
    ];
    let data = data()?;
    for (script, why) in cases {
        shell(data.path(), &format!("{prelude}; {script}"))?;
        run(data.path(), "status --replicas=127.0.0.1:1 --certs=.")?.fails(CONFIG, why)?;
    }
    let warning = "the key ./tls.key is readable by other users";
    for (mode, is_public) in [("644", true), ("640", false)] {
        shell(data.path(), &format!("{prelude}; chmod {mode} tls.key"))?;
        // The certificate is read, and then refused as that of a member.
        let node = run(data.path(), "node --id=0 --store=s --replicas=127.0.0.1:1 --certs=.")?;
        assert_eq!(node.fails(CONFIG, "is for ann")?.err.contains(warning), is_public, "{mode}");
    }
    Ok(())
}
