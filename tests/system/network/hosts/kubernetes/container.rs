//! Turns the specification of a pod into a script that runs commands in its container.
//!
//! The container has the pod's variables and mounts, the image's user with the group `fsGroup`, no
//! capabilities, and a read-only root. Mounted files have the owners, modes and links that a
//! kubelet gives them. A folder stands for the volume of a claim.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{chown, symlink};
use std::path::{Path, PathBuf};

use libtest_mimic::Failed;
use serde_json::Value;

use super::super::image::{self, USER, set_mode};
use super::control_plane::get;
use crate::support::{Run, command};

/// Creates the mounts of a pod in `folder`, and returns its script. `enter` leads to its host.
pub(super) fn prepare(
    pod: &Value,
    data: &Path,
    folder: &Path,
    enter: &[String],
) -> Result<String, Failed> {
    let container = &pod["spec"]["containers"][0];
    // No registry has another image, and `latest` would be pulled at each start.
    assert_eq!(container["image"], concat!("indelible:", env!("CARGO_PKG_VERSION")));
    let group = pod["spec"]["securityContext"]["fsGroup"].as_u64().unwrap_or(0).try_into()?;
    let is_read_only = container["securityContext"]["readOnlyRootFilesystem"] == true;

    let mut words = vec!["env".to_owned(), "-i".to_owned()];
    words.push(format!("READ_ONLY_ROOT={is_read_only}"));
    words.extend(variables(pod)?.iter().map(|(name, value)| format!("{name}={value}")));
    words.extend(["unshare", "--mount", "--"].map(str::to_owned));
    words.extend_from_slice(enter);
    let workdir = container["workingDir"].as_str().unwrap_or(image::WORKDIR);
    words.extend(["sh", image::CONTAINER, &data.to_string_lossy(), workdir].map(str::to_owned));
    for mount in list(&container["volumeMounts"]) {
        let volume = list(&pod["spec"]["volumes"]).find(|it| it["name"] == mount["name"]);
        let volume = volume.ok_or("a mount without a volume")?;
        let source = match volume["persistentVolumeClaim"]["claimName"].as_str() {
            Some(claim) => claimed_volume(claim, data, group)?,
            None if volume["emptyDir"].is_object() => empty_folder(volume, folder)?,
            None => project(volume, folder, group)?,
        };
        words.push(format!("{}:{}", source.display(), text(&mount["mountPath"])));
    }
    let groups = if group == 0 { "--clear-groups".to_owned() } else { format!("--groups={group}") };
    let quoted: Vec<_> =
        words.iter().map(|it| format!("'{}'", it.replace('\'', r"'\''"))).collect();
    Ok(format!(
        "exec {} -- setpriv --reuid={USER} --regid={USER} {groups} --inh-caps=-all \
         --bounding-set=-all --no-new-privs --pdeathsig=KILL \"$@\"\n",
        quoted.join(" ")
    ))
}

/// Returns the command line of a pod's container.
pub(super) fn command_line(pod: &Value) -> Vec<&str> {
    let container = &pod["spec"]["containers"][0];
    let mut words: Vec<_> = list(&container["command"]).map(text).collect();
    if words.is_empty() {
        words.push("indelible");
    }
    words.extend(list(&container["args"]).map(text));
    words
}

/// Returns the variables of a pod's container. As on a kubelet, `$(NAME)` sees only earlier ones.
fn variables(pod: &Value) -> Result<BTreeMap<String, String>, Failed> {
    assert_eq!(pod["spec"]["enableServiceLinks"], false, "Services would set INDELIBLE_ variables");
    let container = &pod["spec"]["containers"][0];
    let mut variables: BTreeMap<_, _> =
        image::variables().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    for source in list(&container["envFrom"]) {
        let name = text(&source["configMapRef"]["name"]);
        variables.extend(read("configmaps", name)?.ok_or("no such ConfigMap")?);
    }
    for variable in list(&container["env"]) {
        let field = text(&variable["valueFrom"]["fieldRef"]["fieldPath"]);
        let label = field.strip_prefix("metadata.labels['").and_then(|it| it.strip_suffix("']"));
        let value = label.map_or(&variable["value"], |label| &pod["metadata"]["labels"][label]);
        let mut value = text(value).to_owned();
        for (name, earlier) in &variables {
            value = value.replace(&format!("$({name})"), earlier);
        }
        variables.insert(text(&variable["name"]).to_owned(), value);
    }
    Ok(variables)
}

/// Returns the folder of a claim. A new claim of the same name gets a new, empty file system.
fn claimed_volume(name: &str, data: &Path, group: u32) -> Result<PathBuf, Failed> {
    let claim = get(&format!("persistentvolumeclaims/{name}"))?.ok_or("no such claim")?;
    let volume = data.join(text(&claim["metadata"]["uid"]));
    if !volume.exists() {
        fs::create_dir_all(volume.join("lost+found"))?;
        chown(&volume, Some(0), Some(group))?;
        set_mode(&volume, 0o2775)?;
    }
    Ok(volume)
}

fn empty_folder(volume: &Value, folder: &Path) -> Result<PathBuf, Failed> {
    let mount = folder.join(text(&volume["name"]));
    fs::create_dir(&mount)?;
    set_mode(&mount, 0o777)?;
    Ok(mount)
}

/// Writes the files of a volume of ConfigMaps or Secrets, and returns its folder.
fn project(volume: &Value, folder: &Path, group: u32) -> Result<PathBuf, Failed> {
    let kinds = ["projected", "secret", "configMap"];
    let settings = kinds.iter().find_map(|kind| volume.get(kind)).ok_or("an unknown volume")?;
    let mode = settings["defaultMode"].as_u64().ok_or("no mode")?.try_into()?;
    let sources = settings["sources"].as_array().map_or(std::slice::from_ref(volume), |it| it);
    let mount = folder.join(text(&volume["name"]));
    fs::create_dir_all(mount.join("..data"))?;
    for source in sources {
        for (path, content) in files(source)? {
            let file = mount.join("..data").join(&path);
            fs::create_dir_all(file.parent().ok_or("a folder")?)?;
            fs::write(&file, content)?;
            chown(&file, Some(0), Some(group))?;
            set_mode(&file, mode)?;
            let top = path.split('/').next().unwrap_or_default();
            if !mount.join(top).exists() {
                symlink(Path::new("..data").join(top), mount.join(top))?;
            }
        }
    }
    // The umask of this process must not close the folders.
    command("find", "").arg(&mount).args("-type d -exec chmod 755 {} +".split(' ')).run()?;
    Ok(mount)
}

/// Returns the content of each file that a ConfigMap or Secret adds to a volume, by its path.
fn files(source: &Value) -> Result<BTreeMap<String, String>, Failed> {
    let kind = if source["secret"].is_null() { "configmaps" } else { "secrets" };
    let reference = source.get("secret").unwrap_or(&source["configMap"]);
    let name = text(reference.get("secretName").unwrap_or(&reference["name"]));
    let Some(values) = read(kind, name)? else {
        assert_eq!(reference["optional"], true, "the pod would wait for {name}");
        return Ok(BTreeMap::new());
    };
    if reference["items"].is_null() {
        return Ok(values);
    }
    let file = |item: &Value| (text(&item["path"]).to_owned(), values[text(&item["key"])].clone());
    Ok(list(&reference["items"]).map(file).collect())
}

/// Returns the values of one of the `configmaps` or `secrets`, if it exists.
pub(super) fn read(kind: &str, name: &str) -> Result<Option<BTreeMap<String, String>>, Failed> {
    let Some(mut object) = get(&format!("{kind}/{name}"))? else { return Ok(None) };
    let mut values: BTreeMap<String, String> = serde_json::from_value(object["data"].take())?;
    if kind == "secrets" {
        for value in values.values_mut() {
            *value = command("base64", "--decode").run_with(&value)?.success()?;
        }
    }
    Ok(Some(values))
}

pub(super) fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
