//! Secrets, and the rotation of their keys.

use capstan_model::{
    machine::{command::Command, rejection::Rejection},
    secrets::{Key, KeyId, RETIRED_KEY_KEPT, SECRET_BYTES_MAX, Secret, SecretName, SecretsCommand},
};

use crate::steps_world::World;

const OLD: Key = Key([1; 32]);
const NEW: Key = Key([2; 32]);
const VALUE: &[u8] = b"correct horse";

fn name(name: &str) -> SecretName {
    name.parse().unwrap()
}

fn put(text: &str, revision: u64, key: &Key, value: &[u8]) -> SecretsCommand {
    let sealed = key.seal(&name(text), revision, value, [7; 12]);
    SecretsCommand::Put { name: name(text), revision, key: key.id(), sealed }
}

fn reseal(text: &str, revision: u64) -> SecretsCommand {
    let [before, sealed] = [OLD, NEW].map(|key| key.seal(&name(text), revision, VALUE, [7; 12]));
    SecretsCommand::Reseal { name: name(text), before, key: NEW.id(), sealed }
}

fn use_key(key: &Key, replaces: Option<&Key>) -> SecretsCommand {
    SecretsCommand::UseKey { key: key.id(), replaces: replaces.map(Key::id) }
}

/// Every kind of command. `a` is resealed, `b` gets a new value during the rotation, and `c` is deleted.
pub(super) fn rotate(world: &mut World) {
    for (command, is_accepted) in [
        (put("a", 1, &OLD, VALUE), false),
        (use_key(&OLD, None), true),
        (use_key(&NEW, None), false),
        (put("a", 1, &OLD, VALUE), true),
        (put("a", 1, &OLD, b"from another node"), false),
        (put("b", 2, &OLD, VALUE), false),
        (put("b", 1, &OLD, VALUE), true),
        (put("c", 1, &OLD, VALUE), true),
        (use_key(&NEW, Some(&OLD)), true),
        (use_key(&OLD, Some(&NEW)), false),
        (put("a", 2, &OLD, VALUE), false),
        (put("b", 2, &NEW, b"newer"), true),
        (SecretsCommand::Delete { name: name("c") }, true),
        (SecretsCommand::Delete { name: name("c") }, false),
        (reseal("b", 1), true),
        (reseal("c", 1), true),
        (SecretsCommand::RetireKeys, true),
    ] {
        let reply = world.apply(Command::Secrets(command.clone()));
        assert_eq!(reply.is_ok(), is_accepted, "{command:?}: {reply:?}");
    }
    world.wait(2 * RETIRED_KEY_KEPT.as_secs());
    assert!(!world.state().secrets.is_dropped(OLD.id(), world.now()), "a still needs the key");
    for command in [reseal("a", 1), SecretsCommand::RetireKeys] {
        world.apply(Command::Secrets(command)).unwrap();
    }
}

#[test]
fn a_rotation_keeps_the_newest_values_and_drops_the_old_key_a_day_later() {
    let mut world = World::new();
    rotate(&mut world);
    let secrets = &world.state().secrets;
    let open =
        |(name, secret): (_, &std::sync::Arc<Secret>)| (secret.revision, NEW.open(name, secret).unwrap());
    assert_eq!(secrets.iter().map(open).collect::<Vec<_>>(), [(1, VALUE.to_vec()), (2, b"newer".to_vec())]);
    let needed = |at| secrets.needed_keys(at).collect::<Vec<KeyId>>();
    assert_eq!(needed(world.now()), [NEW.id(), OLD.id()]);
    assert_eq!(needed(world.now().after(RETIRED_KEY_KEPT)), [NEW.id()]);
    assert!(world.replica.rows.values().all(|row| row.windows(VALUE.len()).all(|bytes| bytes != VALUE)));
}

#[test]
fn a_value_opens_only_with_its_key_name_and_revision() {
    let sealed = OLD.seal(&name("a"), 1, VALUE, [7; 12]);
    let secret = Secret { revision: 1, key: OLD.id(), sealed, changed_at: Default::default() };
    assert_eq!(OLD.open(&name("a"), &secret).as_deref(), Some(VALUE));
    assert_eq!(NEW.open(&name("a"), &secret), None);
    assert_eq!(OLD.open(&name("b"), &secret), None);
    assert_eq!(OLD.open(&name("a"), &Secret { revision: 2, ..secret.clone() }), None);
    assert_eq!(OLD.open(&name("a"), &Secret { sealed: secret.sealed.slice(..5), ..secret }), None);
}

#[test]
fn a_value_has_at_most_64_kib() {
    let mut world = World::new();
    world.apply(Command::Secrets(use_key(&OLD, None))).unwrap();
    let mut put = |bytes| world.apply(Command::Secrets(put("a", 1, &OLD, &vec![0; bytes])));
    assert!(matches!(put(SECRET_BYTES_MAX + 1), Err(Rejection::TooLarge { .. })));
    assert!(put(SECRET_BYTES_MAX).is_ok());
}
