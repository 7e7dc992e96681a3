//! The `build` of services. `node/tests/installed/builds.sh` runs a real builder.

use super::{Sample, classic_sample, sample};
use crate::convert::Build;

fn build<'a>(sample: &'a Sample, name: &str) -> &'a Build {
    assert_eq!(sample.errors(), [""; 0]);
    sample.project.service(name).unwrap().build.as_ref().unwrap()
}

#[test]
fn keys_become_flags_and_secrets_stay_out_of_them() {
    let later = "
services:
  web:
    platform: linux/arm64
    build:
      dockerfile: ../Web
      args: [A=1 2, FROM_ENV]
      target: --prod
      labels: {a: b}
      no_cache: true
      pull: true
      ssh: [default]
      extra_hosts: {db: 10.0.0.1}
      additional_contexts: {docs: docs, base: 'docker-image://base'}
      secrets: [key, {source: token, target: npm}]
secrets: {key: {file: key}, token: {environment: TOKEN}}";
    let files = [("compose.override.yaml", later), (".env", "FROM_ENV=3\nTOKEN=hidden")];
    let sample = sample("services: {web: {build: app}}", &files);
    let Build { recipe, platforms, .. } = build(&sample, "web");
    assert_eq!(
        recipe.flags.join(" ").replace("/home/ann/shop", "."),
        "--file=./Web --build-arg=A=1 2 --build-arg=FROM_ENV=3 --target=--prod --label=a=b --no-cache=true \
         --ssh=default --add-host=db:10.0.0.1 --build-context=docs=./docs --build-context=base=docker-image://base \
         --secret=id=key,src=./key --secret=id=npm,env=CAPSTAN_BUILD_SECRET_0"
    );
    assert_eq!(recipe.env, [("CAPSTAN_BUILD_SECRET_0".to_owned(), "hidden".to_owned())]);
    assert_eq!((&*recipe.context, recipe.pull, &*platforms[0]), ("/home/ann/shop/app", true, "linux/arm64"));
    assert!(sample.project.secrets.is_empty() && sample.notes().is_empty());
}

#[test]
fn the_context_of_an_included_file_begins_at_that_file() {
    let inner =
        "services: {a: {build: app}, b: {build: {target: b}}, c: {build: 'https://example.com/c.git'}}";
    let sample = sample("include: [in/compose.yaml]", &[("in/compose.yaml", inner)]);
    assert_eq!(
        ["a", "b", "c"].map(|name| &*build(&sample, name).recipe.context),
        ["/home/ann/shop/in/app", "/home/ann/shop/in", "https://example.com/c.git"]
    );
}

#[test]
fn services_that_name_a_built_image_share_its_build() {
    let file = "services: {a: {build: ., image: app}, b: {image: 'app:latest'}, c: {image: 'app:2'},
      d: {build: .}, e: {image: shop-d}, f: {build: ., image: 'own:V1', pull_policy: build}}";
    let sample = sample(file, &[]);
    assert_eq!(
        ["b", "e", "f"].map(|name| build(&sample, name)).map(|it| (&*it.name.repository, it.is_optional)),
        [("shop/app", true), ("shop-d", false), ("shop/own/v1", false)]
    );
    assert!(sample.project.service("c").unwrap().build.is_none());
}

#[test]
fn an_unsupported_key_counts_only_for_a_build_that_runs() {
    let built = "services: {a: {build: {sbom: true}}}";
    let pulled = "services: {a: {image: a, build: {sbom: true}}}";
    assert_eq!(
        sample(built, &[]).errors(),
        ["compose.yaml:1: services.a.build.sbom: Capstan does not support this"]
    );
    assert_eq!(build(&sample(pulled, &[]), "a").faults.len(), 1);
    assert_eq!(classic_sample(built).errors(), ["compose.yaml:1: services.a.build: needs cluster version 5"]);
    assert_eq!(classic_sample(pulled).errors(), [""; 0]);
}
