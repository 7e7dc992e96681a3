//! Reads the key `build`.

use std::sync::Arc;

use capstan_model::requests::steps::{Action, BUILD, Data, ImageBuild, Template};

use super::{StepsReader, visible::NamesInScope};
use crate::{
    spec::strict::Fields,
    yaml::{Tree, Value},
};

/// The keys of `build`.
pub const BUILD_KEYS: [&str; 5] = ["context", "name", "dockerfile", "target", "args"];
const UNKNOWN_KEY_HINTS: [(&[&str], &str); 6] = [
    (&["file"], "write 'dockerfile'"),
    (&["build-args", "build_args"], "write args: {NAME: value}"),
    (&["tag", "tags", "image", "push"], "the cluster stores the image under 'name' and its digest"),
    (&["secrets", "secret_files"], "put it beside 'build', and write RUN --mount=type=secret,id=NAME"),
    (&["platform", "platforms"], "the image is for the machine that builds it; choose that with 'where'"),
    (&["cache_from", "cache_to", "cache-from", "cache-to"], "each machine caches the layers by itself"),
];

impl StepsReader<'_> {
    /// Reads `build`, which is the path of the context or a mapping, as a job that builds an image. `step` is the name
    /// of the step.
    pub(super) fn image_build(&mut self, step: &str, tree: &Tree, visible: &NamesInScope) -> Action {
        let (context, fields) = match tree.value {
            Value::Mapping(_) => {
                let fields = self.reader.fields(tree, "build", &BUILD_KEYS, &UNKNOWN_KEY_HINTS);
                (self.validated_field(&fields, "context", visible, ImageBuild::check_path), fields)
            }
            _ => (Some(self.checked(tree, "build", visible, ImageBuild::check_path)), Fields::default()),
        };
        let name = self.validated_field(&fields, "name", visible, ImageBuild::check_name);
        let name =
            name.unwrap_or_else(|| Template::literal(&ImageBuild::default_name(&self.request_type, step)));
        let texts = [
            ("context", context),
            ("name", Some(name)),
            ("dockerfile", self.validated_field(&fields, "dockerfile", visible, ImageBuild::check_path)),
            ("target", fields.get("target").map(|tree| self.template(tree, "target", visible))),
        ];
        let mut args: Vec<(Arc<str>, Data)> =
            texts.into_iter().filter_map(|(key, text)| Some((key.into(), Data::Text(text?)))).collect();
        if let Some(tree) = fields.get("args") {
            let entries =
                self.reader.entries(tree, "args", "{NAME: value}").into_iter().map(|(name, value)| {
                    (self.reader.variable(name), Data::Text(self.template(value, &name.value, visible)))
                });
            args.push(("args".into(), Data::Mapping(entries.collect())));
        }

        // The request shows its image and keeps it, even if no step reads it.
        self.read.entry(step.into()).or_default().insert(ImageBuild::OUTPUT.into());
        Action::Job { job_type: BUILD.into(), args: Data::Mapping(args) }
    }
}
