package guest

import (
	"slices"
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
	return strings.Replace(LayerSerialOf(i, name), ".", toolboxMark, 1)
}

const toolboxMark = "_"

// layerMounts are the folders where the layers are mounted, the topmost first.
type layerMounts struct {
	root    []string
	toolbox []string // empty unless the root is a container image
	agent   string   // this program, if it is not /init
}

func (l layerMounts) isImage() bool { return len(l.toolbox) > 0 }

func (c *Config) sshPorts() []int {
	if c.Member != nil {
		return []int{c.Member.SSHPort}
	}
	if slices.Contains(c.exposedTCP(), 22) {
		return []int{SpareSSHPort}
	}
	return []int{SpareSSHPort, 22}
}
