package guestwire

import (
	"strings"
)

// SpareSSHPort is where the guest of a container image always serves SSH. It serves port 22
// too, unless the image exposes that port itself.
const SpareSSHPort = 65022

// MaintenanceEnv in ExecRequest.Env marks a command of this package, such as ReadChangesCommand. It runs as
// root and without the program's variables. In a container image it uses the base's tools.
const MaintenanceEnv = "FORMATION_MAINTENANCE=1"

// ToolboxSerialOf is LayerSerialOf for a layer of the base that is mounted beside a container image.
func ToolboxSerialOf(i int, name string) string {
	return strings.Replace(LayerSerialOf(i, name), ".", ToolboxMark, 1)
}

// ToolboxMark occurs in the serials from ToolboxSerialOf, and in no others.
const ToolboxMark = "_"
