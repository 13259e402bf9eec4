package api

import (
	"context"
	"net/http"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
)

// Values of Disk.State.
const (
	DiskInUse = "in use" // by the replica on this node, even if it is stopped
	DiskAside = "aside"  // kept until Disk.Until; the owner can restore it

	DiskVolumes     = "volumes"        // the volumes of the replica on this node
	DiskVolumesLeft = "unused volumes" // kept for a replica that left the node
	DiskCheckpoint  = "checkpoint"     // a replica's volumes at Disk.Since
)

// Disk describes a disk, a set of volumes or a checkpoint that a node stores for a replica.
type Disk struct {
	Slot  int    `json:"slot"`
	Name  string `json:"name"` // the same for all replicas; see appspec.Spec.NameDisk
	State string `json:"state"`
	Bytes uint64 `json:"size_bytes"`
	// Used is the number of bytes that files occupy, or 0 if unknown.
	Used uint64 `json:"used_bytes"`
	// HasData reports whether a guest has run on the disk long enough to leave data.
	HasData bool       `json:"has_data"`
	Since   *time.Time `json:"since"` // when it was set aside
	Until   *time.Time `json:"until"` // when the node deletes it at the latest
	Reason  string     `json:"reason"`
	// Pack is the CID of the pack that last ran with the disk, or empty. The disk fits that pack.
	Pack string `json:"pack"`
	// BeforeRelease is true for a checkpoint that the node made when a release replaced Pack.
	BeforeRelease bool `json:"before_release,omitempty"`
	// Damaged is true for a checkpoint that cannot be restored until a standby has repaired it.
	Damaged bool `json:"damaged,omitempty"`
	// Undone is true for the set-aside disk of a release that failed, and that the node has undone.
	Undone bool `json:"undone,omitempty"`
	// DiskBytes is the size of the replica's disk in a checkpoint, or 0 if the checkpoint has only
	// volumes. Bytes is 0 if it has only the disk.
	DiskBytes uint64 `json:"disk_bytes,omitempty"`
	// Restored is the ID of the last restore whose data the node has given to the replica.
	Restored string `json:"restored,omitempty"`
	// ReplacedBy is the ID of the restore that has made this checkpoint of what it replaced.
	ReplacedBy string `json:"replaced_by,omitempty"`
}

func (s *server) handleDisks(_ *http.Request, spec appspec.Spec) (any, error) {
	return append([]Disk{}, s.Guests.Disks(spec.ID)...), nil
}

// Disks lists the data that the answering node stores for an instance. Only the owner may call it.
func (c *Client) Disks(ctx context.Context, id string) ([]Disk, error) {
	return get[[]Disk](ctx, c, instancePath(id)+"/disks")
}
