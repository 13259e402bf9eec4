package plan

// TasksLabel is the label of nodes that know tasks of form run; its value is TasksRun. A task's
// spec asks for it, because an older node would start the pack's entrypoint.
const (
	TasksLabel = "formd.tasks"
	TasksRun   = "run"
)
