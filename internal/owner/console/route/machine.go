package route

// Machine has what routes need from the user's machine, besides the client. Routes read neither
// the environment nor the working directory.
type Machine struct {
	// Folder is the absolute path in which form ui started. Pages use only files below it.
	Folder string
	// Environ is the environment of form ui, as K=V. Compose files and builds may refer to it.
	Environ []string
}
