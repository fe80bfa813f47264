//! Converts the pod of a CronJob. One container becomes an `exec` task, and several become steps.

use dtask_client::api::exec::EXEC;
use dtask_core::limits::PAYLOAD_BYTES_MAX;
use dtask_core::spec::text::shell_option;
use dtask_proto::v1;
use serde_json::{Value, json};

use super::ContainerOptions;
use super::docker::{self, DockerRun};
use super::variables::Variables;
use crate::import::fields::Fields;
use crate::import::names;
use crate::import::notes::Notes;

/// The fields of a pod that do not change what its command does. A volume matters only if it is
/// mounted.
const HARMLESS_IN_POD: [&str; 13] = [
    "volumes",
    "schedulerName",
    "dnsPolicy",
    "terminationGracePeriodSeconds",
    "tolerations",
    "priority",
    "priorityClassName",
    "preemptionPolicy",
    "topologySpreadConstraints",
    "imagePullSecrets",
    "enableServiceLinks",
    "automountServiceAccountToken",
    "resources",
];
/// The same for a container.
const HARMLESS_IN_CONTAINER: [&str; 7] = [
    "imagePullPolicy",
    "resources",
    "resizePolicy",
    "ports",
    "readinessProbe",
    "terminationMessagePath",
    "terminationMessagePolicy",
];

/// Sets the task's payload or steps, or returns why the CronJob cannot be carried over.
pub(super) fn read(
    mut pod: Fields,
    options: ContainerOptions,
    task: &mut v1::TaskSpec,
    notes: &mut Notes,
) -> Result<(), String> {
    let mut steps: Vec<v1::Step> = Vec::new();
    let mut budget = PAYLOAD_BYTES_MAX;
    let mut after = Vec::new();
    for mut container in pod.objects("initContainers")? {
        if container.text("restartPolicy")? == "Always" {
            let name = container.text("name")?;
            notes
                .drop_field("sidecar", format!("the sidecar container {name} is not carried over"));
            continue;
        }
        let step = read_container(container, options, after, &mut budget, notes)?;
        after = vec![step.name.clone()];
        steps.push(step);
    }
    let containers = pod.objects("containers")?;
    if containers.is_empty() {
        return Err(format!("`{}` is missing", pod.path("containers")));
    }
    for container in containers {
        steps.push(read_container(container, options, after.clone(), &mut budget, notes)?);
    }
    // Under both valid policies, `backoffLimit` decides how often a failure is retried.
    match pod.text("restartPolicy")?.as_str() {
        "" | "Never" | "OnFailure" => {}
        other => notes
            .drop_field("restartPolicy", format!("`restartPolicy: {other}` is not carried over")),
    }
    read_security(&mut pod, notes)?;
    pod.finish(&HARMLESS_IN_POD, notes);
    if let [step] = &steps[..] {
        (task.r#type, task.payload) = (step.r#type.clone(), step.payload.clone());
        return Ok(());
    }
    notes.push(
        "the containers are imported as steps: init containers in order, then the others in \
         parallel. Steps can run on different workers, share neither files nor localhost, and are \
         retried separately"
            .to_owned(),
    );
    task.steps = steps;
    Ok(())
}

fn read_container(
    mut container: Fields,
    options: ContainerOptions,
    after: Vec<String>,
    budget: &mut usize,
    notes: &mut Notes,
) -> Result<v1::Step, String> {
    let (name, image) = (container.text("name")?, container.text("image")?);
    let (command, args) = (container.texts("command")?, container.texts("args")?);
    let (has_command, directory) = (!command.is_empty(), container.text("workingDir")?);
    if options.docker {
        if image.is_empty()
            || image.starts_with('-')
            || [&image, &directory].iter().any(|it| it.contains('\0'))
        {
            return Err(format!("the container {name} has no valid `image` or `workingDir`"));
        }
        notes.push(docker::NOTE.to_owned());
    } else {
        if !has_command {
            notes.push(args_as_command(&name, &image, &args, options)?);
        }
        notes.push(format!(
            "the `image` {image} is not carried over: the worker needs its programs, files and \
             environment variables"
        ));
    }
    let argv = [command, args].concat();
    let docker = DockerRun { image: &image, directory: &directory, has_command };
    let variables = read_variables(&mut container, options, budget, notes)?;
    let (argv, env) =
        variables.command(&argv, options.docker.then_some(docker), &mut notes.texts)?;
    let mut payload = json!({ "argv": argv });
    if !env.is_empty() {
        payload["env"] = env.into();
    }
    if !directory.is_empty() && !options.docker {
        payload["cwd"] = directory.into();
    }
    for mut mount in container.objects("volumeMounts")? {
        let (volume, path) = (mount.text("name")?, mount.text("mountPath")?);
        let owner = if options.docker { "image" } else { "worker" };
        notes.drop_field("volumeMounts", format!("`volumeMounts` is not carried over: {path} is the {owner}'s own path, not the volume \
             {volume}"
        ));
    }
    read_security(&mut container, notes)?;
    container.finish(&HARMLESS_IN_CONTAINER, notes);
    Ok(v1::Step {
        name: names::step(&name),
        after,
        r#type: EXEC.to_owned(),
        payload: payload.to_string().into(),
        ..v1::Step::default()
    })
}

/// Reports the `securityContext` of a pod or container. Its user needs `--drop-user` instead.
fn read_security(owner: &mut Fields, notes: &mut Notes) -> Result<(), String> {
    for (key, text) in owner.object("securityContext")?.left() {
        match key {
            "runAsUser" => notes.push(text),
            _ => notes.drop_field("securityContext", text),
        }
    }
    Ok(())
}

/// The note for a container whose `args` become its command, or why they do not.
fn args_as_command(
    name: &str,
    image: &str,
    args: &[String],
    options: ContainerOptions,
) -> Result<String, String> {
    let has_program = args.first().is_some_and(|it| !it.is_empty() && !it.starts_with('-'));
    if has_program && options.args_as_command {
        return Ok(format!(
            "the container {name} has no `command`, so its `args` are taken as the command; check \
             that the image {image} has no entrypoint"
        ));
    }
    Err(format!(
        "the container {name} has no `command`, so it runs the entrypoint of the image {image}, \
         which the manifest does not show. Pass --docker to run the image{}, or add the entrypoint \
         as `command`",
        if has_program { ", pass --args-as-command if it has no entrypoint" } else { "" }
    ))
}

fn read_variables<'a>(
    container: &mut Fields,
    options: ContainerOptions,
    budget: &'a mut usize,
    notes: &mut Notes,
) -> Result<Variables<'a>, String> {
    let sources = container.take("envFrom");
    let sources = match &sources {
        Value::Null => &[],
        Value::Array(sources) => sources.as_slice(),
        _ => return Err(format!("`{}` must be a list", container.path("envFrom"))),
    };
    for source in sources {
        notes.drop_field("envFrom", format!("`envFrom` ({}) is not carried over: set its variables on the worker and name each in \
             `dtask work --pass-env`{}",
            describe_source(source),
            if options.docker { " and in `docker run --env`" } else { "" }
        ));
    }
    let prefixes = sources.iter().map(|source| source["prefix"].as_str().unwrap_or("").to_owned());
    let mut variables = Variables::new(prefixes.collect(), budget);
    for mut variable in container.objects("env")? {
        let (name, value) = (variable.text("name")?, variable.text("value")?);
        let source = variable.take("valueFrom");
        if source.is_null() || !value.is_empty() {
            variables.define(name, &value)?;
        } else {
            notes.drop_field("valueFrom", format!("`valueFrom` of the variable {name} ({}) is not carried over: set it on the worker \
                 and pass `dtask work {}`",
                describe_source(&source),
                shell_option("--pass-env", &name)
            ));
            variables.define_external(name)?;
        }
        variable.finish(&[], notes);
    }
    Ok(variables)
}

/// Names a reference, such as `secretKeyRef database`.
fn describe_source(source: &Value) -> String {
    let mut references = source.as_object().into_iter().flatten();
    let Some((kind, target)) = references.find(|(_, target)| target.is_object()) else {
        return "unknown source".to_owned();
    };
    let name = ["name", "fieldPath", "resource"].iter().find_map(|key| target[key].as_str());
    format!("{kind} {}", name.unwrap_or("without a name"))
}
