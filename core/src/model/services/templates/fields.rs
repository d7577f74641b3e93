//! The objects and fields that task templates can refer to. The names are Swarm's.

/// The objects that templates can refer to. Each is a singleton, so it carries no data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Object {
    /// The initial dot, and `$`.
    Root,
    Service,
    Node,
    Platform,
    Task,
}

/// A string field of the template context.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TextField {
    ServiceId,
    ServiceName,
    NodeId,
    NodeHostname,
    NodeOs,
    NodeArchitecture,
    TaskId,
    TaskName,
    TaskSlot,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Field {
    Object(Object),
    Labels,
    Text(TextField),
}

const FIELDS: [(Object, &str, Field); 14] = [
    (Object::Root, "Service", Field::Object(Object::Service)),
    (Object::Root, "Node", Field::Object(Object::Node)),
    (Object::Root, "Task", Field::Object(Object::Task)),
    (Object::Service, "ID", Field::Text(TextField::ServiceId)),
    (Object::Service, "Name", Field::Text(TextField::ServiceName)),
    (Object::Service, "Labels", Field::Labels),
    (Object::Node, "ID", Field::Text(TextField::NodeId)),
    (Object::Node, "Hostname", Field::Text(TextField::NodeHostname)),
    (Object::Node, "Platform", Field::Object(Object::Platform)),
    (Object::Platform, "OS", Field::Text(TextField::NodeOs)),
    (
        Object::Platform,
        "Architecture",
        Field::Text(TextField::NodeArchitecture),
    ),
    (Object::Task, "ID", Field::Text(TextField::TaskId)),
    (Object::Task, "Name", Field::Text(TextField::TaskName)),
    (Object::Task, "Slot", Field::Text(TextField::TaskSlot)),
];

impl Object {
    pub(super) fn field(self, name: &str) -> Option<Field> {
        let mut fields = FIELDS.iter();
        let found = fields.find(|(object, field, _)| (*object, *field) == (self, name));
        found.map(|(.., field)| *field)
    }
}

/// The list of valid fields, for error messages.
pub(super) const FIELD_NAMES: &str = ".Service.ID, .Service.Name, .Service.Labels, .Node.ID, .Node.Hostname, \
    .Node.Platform.OS, .Node.Platform.Architecture, .Task.ID, .Task.Name, .Task.Slot";
