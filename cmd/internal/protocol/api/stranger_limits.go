package api

import (
	"fmt"
	"strconv"
	"strings"
)

// StrangerLimitsLabel is the node label that publishes its StrangerLimits.
const StrangerLimitsLabel = "formd.guest-limits"

// StrangerLimits are what the guests of strangers may use of a node together, per second. Zero means no limit.
type StrangerLimits struct {
	SendSpeed      uint64 `json:"send_bytes"`
	ReceiveSpeed   uint64 `json:"receive_bytes"`
	Connections    uint64 `json:"connections"`
	DiskSpeed      uint64 `json:"disk_bytes"`
	DiskOperations uint64 `json:"disk_operations"`
	ClosedPorts    []int  `json:"closed_ports"` // not nil if a node has published the limits
}

// Label returns the value of StrangerLimitsLabel: the five numbers, then the ports, with commas between them.
func (l StrangerLimits) Label() string {
	label := fmt.Sprintf("%d,%d,%d,%d,%d", l.SendSpeed, l.ReceiveSpeed, l.Connections, l.DiskSpeed, l.DiskOperations)
	for _, port := range l.ClosedPorts {
		label += "," + strconv.Itoa(port)
	}
	return label
}

// strangerLimitsOf returns the zero value if the label is missing or invalid.
func strangerLimitsOf(labels map[string]string) StrangerLimits {
	var n []uint64
	for word := range strings.SplitSeq(labels[StrangerLimitsLabel], ",") {
		number, err := strconv.ParseUint(word, 10, 63)
		if err != nil {
			return StrangerLimits{}
		}
		n = append(n, number)
	}
	if len(n) < 5 {
		return StrangerLimits{}
	}
	l := StrangerLimits{n[0], n[1], n[2], n[3], n[4], []int{}}
	for _, port := range n[5:] {
		l.ClosedPorts = append(l.ClosedPorts, int(port))
	}
	return l
}
