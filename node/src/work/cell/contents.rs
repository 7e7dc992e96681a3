//! Translates the stored definition of an LRP or a task into the [`Contents`] of a driver.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use base64::{Engine, engine::general_purpose::STANDARD};
use capstan_container::request::{FileContent, Port};
use capstan_model::processes::{
    lrp::{
        action::Action,
        actual::ActualKey,
        definition::Definition,
        egress::EgressRule,
        publish::Publish,
        sandbox::{File, Sandbox},
    },
    task::{Task, definition::TaskDefinition},
};
use capstan_types::Image;

use crate::work::instance::{
    actions::user_of,
    driver::DriverError,
    processes::{ContainerContents, Contents},
};

/// The parts that the definitions of LRPs and tasks share.
pub(super) struct UnitDefinition<'a> {
    pub(super) guid: &'a str,
    pub(super) rootfs: &'a str,
    pub(super) action: &'a Action,
    pub(super) sandbox: &'a Sandbox,
    pub(super) publish: &'a [Publish],
    egress_rules: &'a [EgressRule],
    disk_mb: u32,
}

impl<'a> UnitDefinition<'a> {
    pub(super) fn of_instance(key: &'a ActualKey, definition: &'a Definition) -> Self {
        let Definition { rootfs, action, sandbox, publish, egress_rules, disk_mb, .. } = definition;
        Self { guid: key.guid.as_str(), rootfs, action, sandbox, publish, egress_rules, disk_mb: *disk_mb }
    }

    pub(super) fn of_task(task: &'a Task) -> Self {
        let TaskDefinition { rootfs, action, sandbox, egress_rules, disk_mb, .. } = &*task.definition;
        Self {
            guid: task.guid.as_str(),
            rootfs,
            action,
            sandbox,
            publish: &[],
            egress_rules,
            disk_mb: *disk_mb,
        }
    }

    /// The same without its fixed ports, for a rehearsal.
    pub(super) fn without_ports(self) -> Self {
        Self { publish: &[], ..self }
    }

    /// Builds the contents for a driver, still without private ports. `address` is that of the cell.
    pub(super) fn contents(&self, address: IpAddr) -> Result<Contents, DriverError> {
        let Self { guid, rootfs, action, sandbox, publish, egress_rules, disk_mb } = *self;
        let image = Image::from_rootfs(rootfs).transpose();
        let image = image.map_err(|fault| DriverError::Rootfs(rootfs.into(), fault))?;
        let extras = sandbox.to_extras();

        // A host process that binds its ports itself listens on all addresses too.
        let default_listen_ip =
            if address.is_loopback() && image.is_some() { address } else { Ipv6Addr::UNSPECIFIED.into() };
        let to_port = |publish: &Publish| Port {
            listen: SocketAddr::new(publish.address.unwrap_or(default_listen_ip), publish.host_port),
            inside: publish.port,
            udp: publish.is_udp,
        };
        let to_socket = |(name, host_port): (&String, &u16)| {
            let published = publish.iter().find(|published| published.host_port == *host_port)?;
            Some((name.clone(), to_port(published).listen))
        };

        let container = image.map(|image| ContainerContents {
            image,
            options: sandbox.container.as_deref().cloned().unwrap_or_default(),
            extras: extras.clone(),
            is_idle: !action.is_image_command(),
            network: sandbox.network.clone(),
            private: None,
            diego_rules: egress_rules.iter().map(EgressRule::to_rule).collect(),
            publish: publish.iter().map(to_port).collect(),
        });
        let to_file_content = |File { path, content, mode }: &File| FileContent {
            path: path.to_string(),
            base64: STANDARD.encode(content),
            mode: *mode,
            source: None,
        };
        Ok(Contents {
            name: guid.to_owned(),
            user: user_of(action),
            container,
            mounts: sandbox.volumes.clone(),
            overlaps: extras.overlap,
            sockets: extras.sockets.iter().filter_map(to_socket).collect(),
            health_host: Some(extras.health_host).filter(|host| !host.is_empty()),
            disk_mb,
            files: sandbox.files.iter().map(to_file_content).collect(),
        })
    }
}
