package api

import "strings"

// AcceptText describes, from a node's accept label, whose instances the node runs. The label value
// "any" means every owner that the network admits.
func AcceptText(label string) string {
	switch keys, listed := strings.CutPrefix(label, "keys:"); {
	case !listed:
		return "members"
	case keys == "":
		return "nobody"
	default:
		return "owners " + keys
	}
}
