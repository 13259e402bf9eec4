package api

import (
	"context"
	"net/http"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
)

// ProtoBackups reads or deletes the caller's backups in a folder of a node (BackupFolderRequest first).
const ProtoBackups = "backups/1"

// Verbs of a BackupFolderRequest.
const (
	BackupFolderList   = "list"
	BackupFolderGet    = "get"
	BackupFolderDelete = "delete"
)

// BackupFolderRequest opens a ProtoBackups stream. A StreamReply with OK set is followed by a
// BackupFolderReply, and that by the object, or by a listing in JSON.
type BackupFolderRequest struct {
	Folder string `json:"folder"` // as BackupPlace.To
	Verb   string `json:"verb"`
	Name   string `json:"name"` // of an object or a folder; it starts with the caller's key
}

// BackupFolderReply says how many bytes follow, or why none do.
type BackupFolderReply struct {
	Size     int64  `json:"size,omitempty"`
	Missing  bool   `json:"missing,omitempty"`
	TooLarge bool   `json:"too_large,omitempty"`
	Error    string `json:"error,omitempty"`
}

// BackupPlace is where a node should write backups.
type BackupPlace struct {
	To        string `json:"to"` // a folder of the node, or s3://BUCKET/PATH
	Endpoint  string `json:"endpoint,omitempty"`
	Region    string `json:"region,omitempty"`
	AccessKey string `json:"access_key,omitempty"`
	SecretKey string `json:"secret_key,omitempty"`
}

// CheckedPlace describes a place in which a node has written, read and deleted an object.
type CheckedPlace struct {
	Folder     string `json:"folder,omitempty"`      // its absolute path on the node; empty for S3
	SameDisk   bool   `json:"same_disk,omitempty"`   // the folder is on the file system of the node's data
	Versioned  bool   `json:"versioned,omitempty"`   // the bucket keeps deleted objects
	ByOperator bool   `json:"by_operator,omitempty"` // the node's operator has set backup-dir
}

// BackupRequest asks a node for a backup of one replica now.
type BackupRequest struct {
	Slot int  `json:"slot"`
	Full bool `json:"full,omitempty"` // use nothing of earlier backups
}

// BackupSchedule is the public part of an instance's schedule of backups.
type BackupSchedule struct {
	EverySeconds uint64 `json:"every_seconds"`
	Keep         string `json:"keep"`
}

// BackupStatus is what a node knows about the scheduled backups of one of its replicas.
type BackupStatus struct {
	Slot      int        `json:"slot"`
	Last      string     `json:"last"` // the ID of the newest backup; empty if there is none
	LastMade  *time.Time `json:"last_made"`
	Running   bool       `json:"running"`   // a backup is being made, or was requested
	Requested string     `json:"requested"` // the ID of the last backup that a BackupRequest has caused
	// Failure says why the last attempt failed, or why old backups could not be deleted after it.
	Failure string `json:"failure"`
	Trouble string `json:"trouble,omitempty"` // why the running backup waits for its store
	Waits   string `json:"waits"`             // why no backup can begin
	Lacks   string `json:"lacks"`             // what the last backup leaves out
	Damaged int    `json:"damaged"`           // earlier backups whose index or objects were not intact at the last one
	Overdue bool   `json:"overdue"`
	// SameDisk is as in CheckedPlace. SameDiskAccepted means that this was known when the schedule was set.
	SameDisk         bool `json:"same_disk,omitempty"`
	SameDiskAccepted bool `json:"same_disk_accepted,omitempty"`
	// Schedule identifies the schedule that the node follows: the SHA-256 sum of the secret's value.
	Schedule string `json:"schedule"`
	// Follows is that schedule. The spec may show another after a merge, or a delegate's change.
	Follows BackupSchedule `json:"follows,omitzero"`
}

// Backups makes the scheduled backups of this node's replicas.
type Backups interface {
	Statuses(instance string) []BackupStatus
	CheckPlace(ctx context.Context, spec appspec.Spec, p BackupPlace) (CheckedPlace, error)
	// Request returns at once. The replica's status is Running until the backup has ended.
	Request(instance string, r BackupRequest) error
}

// withBackups passes the caller's instance to a handler.
func (s *server) withBackups(handle handlerOf[appspec.Spec]) handler {
	return s.withOwnInstance(func(r *http.Request, spec appspec.Spec) (any, error) {
		if s.Backups == nil {
			return nil, Problemf(ExitFailed, "this node makes no backups")
		}
		return handle(r, spec)
	})
}

func (s *server) listBackupStatuses(_ *http.Request, spec appspec.Spec) (any, error) {
	return append([]BackupStatus{}, s.Backups.Statuses(spec.ID)...), nil
}

func (s *server) checkBackupPlace(r *http.Request, spec appspec.Spec, p BackupPlace) (any, error) {
	return s.Backups.CheckPlace(r.Context(), spec, p)
}

func (s *server) requestBackup(r *http.Request, spec appspec.Spec, req BackupRequest) (any, error) {
	return req, s.Backups.Request(spec.ID, req)
}

func backupsPath(id string) string { return instancePath(id) + "/backups" }

// BackupStatuses returns the state of the backups of an instance's replicas on the answering node.
func (c *Client) BackupStatuses(ctx context.Context, id string) ([]BackupStatus, error) {
	return get[[]BackupStatus](ctx, c, backupsPath(id))
}

// CheckBackupPlace fails unless the answering node can keep an instance's backups in a place.
func (c *Client) CheckBackupPlace(ctx context.Context, id string, p BackupPlace) (CheckedPlace, error) {
	return send[CheckedPlace](ctx, c, http.MethodPost, backupsPath(id)+"/check-place", p)
}

// RequestBackup makes the answering node begin a scheduled backup now.
func (c *Client) RequestBackup(ctx context.Context, id string, r BackupRequest) error {
	_, err := send[BackupRequest](ctx, c, http.MethodPost, backupsPath(id), r)
	return err
}
