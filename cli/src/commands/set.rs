//! `bossctl set`: changes the images or environment variables of a workload's containers.

use boss_proto::{
    image::Reference,
    v1::{self, PodTemplateSpec, object::Body},
};
use bossctl_args::{self as args, DryRun};
use bossctl_runtime::{Exit, Failure, Session, terminal};

use super::rollout;

pub(super) async fn run(args: &args::Set, session: &Session) -> Result<Exit, Failure> {
    match args {
        args::Set::Image(args) => {
            let (workload, images) = split(&args.arguments)?;
            let images =
                images.iter().map(|text| parse_image(text)).collect::<Result<Vec<_>, _>>()?;
            let set = |template: &mut PodTemplateSpec| {
                set_images(template, &images).map_err(str::to_owned)
            };
            update_template(workload, "image", args.dry_run, session, set).await
        }
        args::Set::Env { arguments, containers, dry_run } => {
            let (workload, assignments) = split(arguments)?;
            let variables = assignments
                .iter()
                .map(|text| parse_variable(text))
                .collect::<Result<Vec<_>, _>>()?;
            let set =
                |template: &mut PodTemplateSpec| set_variables(template, containers, &variables);
            update_template(workload, "env", *dry_run, session, set).await
        }
    }
}

/// Splits the arguments into the workload, `KIND/NAME` or `KIND NAME`, and the rest.
fn split(args: &[String]) -> Result<(&[String], &[String]), Failure> {
    let has_slash = args.first().is_some_and(|word| word.contains('/'));
    let parts = args.split_at_checked(if has_slash { 1 } else { 2 });
    parts
        .filter(|(_, rest)| !rest.is_empty())
        .ok_or_else(|| Failure::bad_input("missing assignment", "write KIND/NAME, then NAME=VALUE"))
}

/// Updates a workload's pod template with `set`. If a container does not exist, `set` returns the
/// container's name as its error.
async fn update_template(
    workload: &[String],
    field: &str,
    dry_run: DryRun,
    session: &Session,
    set: impl Fn(&mut PodTemplateSpec) -> Result<(), String>,
) -> Result<Exit, Failure> {
    let key = rollout::key_of(workload, session)?;
    let invalid = |reason: String| Failure::bad_input(format!("cannot change {key}"), reason);
    let set = |object: &mut v1::Object| {
        let template = match object.body.as_mut() {
            Some(Body::CronJob(job)) => job
                .spec
                .as_mut()
                .and_then(|spec| spec.job_template.as_mut()?.spec.as_mut()?.template.as_mut()),
            _ => boss_client::rollout::template_mut(object),
        };
        let template = template.ok_or_else(|| invalid("it has no mutable pod template".into()))?;
        set(template).map_err(|missing| {
            let containers = template.spec.iter().flat_map(|spec| &spec.containers);
            let names: Vec<_> = containers.map(|container| &*container.name).collect();
            invalid(format!("it has no container {missing:?}"))
                .with_hint(format!("one of {}, or * for all", names.join(", ")))
        })
    };
    rollout::change(&key, dry_run, session, set).await?;
    let suffix = dry_run.suffix();
    terminal::print(&format!("{}/{} {field} updated{suffix}\n", key.kind.plural(), key.name));
    Ok(Exit::Ok)
}

/// Parses `NAME=VALUE`, or `NAME-`, which removes the variable.
fn parse_variable(text: &str) -> Result<(&str, Option<&str>), Failure> {
    let set = text.split_once('=').map(|(name, value)| (name, Some(value)));
    let parsed = set.or_else(|| Some((text.strip_suffix('-')?, None)));
    parsed.filter(|(name, _)| !name.is_empty()).ok_or_else(|| {
        Failure::bad_input(format!("cannot read {text:?}"), "write NAME=VALUE, or NAME-")
    })
}

fn set_variables(
    template: &mut PodTemplateSpec,
    container: &str,
    variables: &[(&str, Option<&str>)],
) -> Result<(), String> {
    let spec = template.spec.get_or_insert_default();
    let all = spec.init_containers.iter_mut().chain(&mut spec.containers);
    let selected: Vec<_> =
        all.filter(|candidate| container == "*" || candidate.name == container).collect();
    if selected.is_empty() {
        return Err(container.to_owned());
    }
    for env in selected.into_iter().map(|container| &mut container.env) {
        for (name, value) in variables {
            let position = env.iter().position(|variable| variable.name == *name);
            let new = value.map(|value| v1::EnvVar {
                name: (*name).to_owned(),
                value: value.to_owned(),
                ..v1::EnvVar::default()
            });
            env.splice(position.map_or(env.len()..env.len(), |place| place..place + 1), new);
        }
    }
    Ok(())
}

fn parse_image(text: &str) -> Result<(&str, &str), Failure> {
    match text.split_once('=') {
        Some((name, image)) if !name.is_empty() && !image.is_empty() => {
            let reference = image.parse::<Reference>();
            let invalid =
                |reason| Failure::bad_input(format!("cannot use the image {image:?}"), reason);
            reference.map(|_| (name, image)).map_err(invalid)
        }
        _ => Err(Failure::bad_input(format!("cannot read {text:?}"), "write CONTAINER=IMAGE")),
    }
}

/// Sets the images. Fails with the name of a container that does not exist.
fn set_images<'n>(
    template: &mut PodTemplateSpec,
    images: &[(&'n str, &str)],
) -> Result<(), &'n str> {
    let spec = template.spec.get_or_insert_default();
    for (name, image) in images {
        let mut found = false;
        let containers = spec.init_containers.iter_mut().chain(&mut spec.containers);
        for container in containers.filter(|container| *name == "*" || container.name == *name) {
            (*image).clone_into(&mut container.image);
            found = true;
        }
        if !found {
            return Err(name);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use boss_proto::v1::{Container, PodSpec};

    use super::*;

    #[test]
    fn images_are_set_by_the_name_of_the_container() {
        let container = |name: &str| Container { name: name.to_owned(), ..Container::default() };
        let spec = PodSpec {
            init_containers: vec![container("first")],
            containers: vec![container("main")],
            ..PodSpec::default()
        };
        let mut template = PodTemplateSpec { spec: Some(spec), ..PodTemplateSpec::default() };
        let images = |template: &PodTemplateSpec| {
            let spec = template.spec.clone().unwrap();
            [spec.init_containers[0].image.clone(), spec.containers[0].image.clone()]
        };
        assert_eq!(set_images(&mut template, &[("main", "web:2")]), Ok(()));
        assert_eq!(images(&template), ["", "web:2"]);
        assert_eq!(set_images(&mut template, &[("*", "all:1")]), Ok(()));
        assert_eq!(images(&template), ["all:1", "all:1"]);
        assert_eq!(set_images(&mut template, &[("side", "x")]), Err("side"));
        assert!(
            parse_image("main").is_err()
                && parse_image("=x").is_err()
                && parse_image("main=r/x:").is_err()
                && parse_image("main=r/x:1").is_ok()
        );
    }

    #[test]
    fn variables_keep_their_place_and_new_ones_come_last() {
        let spec = PodSpec { containers: vec![Container::default()], ..PodSpec::default() };
        let mut template = PodTemplateSpec { spec: Some(spec), ..PodTemplateSpec::default() };
        let words =
            ["A=1", "B=2", "C=3", "A=x-", "B-", "D-"].map(|word| parse_variable(word).unwrap());
        assert_eq!(set_variables(&mut template, "side", &words), Err("side".to_owned()));
        set_variables(&mut template, "*", &words).unwrap();
        let env = template.spec.unwrap().containers.remove(0).env;
        let env: Vec<_> = env.iter().map(|variable| (&*variable.name, &*variable.value)).collect();
        assert_eq!(env, [("A", "x-"), ("C", "3")]);
        assert!(parse_variable("A").is_err() && parse_variable("=1").is_err());
    }
}
