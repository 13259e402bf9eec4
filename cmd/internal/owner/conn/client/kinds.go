package client

import (
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
)

// The kinds of the events that the verbs share.
const (
	KindConnect  progress.Kind = "connect"
	KindStore    progress.Kind = "store"    // the pack store is busy
	KindFetch    progress.Kind = "fetch"    // a pack comes from the swarm
	KindSend     progress.Kind = "send"     // a pack goes to a node
	KindHold     progress.Kind = "hold"     // how many nodes have stored a pack
	KindWait     progress.Kind = "wait"     // an instance's state during a wait
	KindShortage progress.Kind = "shortage" // fewer replicas run than the owner asked for
	KindQuota    progress.Kind = "quota"    // the owner's quota holds a change back
	KindSilent   progress.Kind = "silent"   // a node does not answer
	KindDisk     progress.Kind = "disk"     // what happens to a disk or a volume
	KindShip     progress.Kind = "ship"     // an instance is signed
	KindSettings progress.Kind = "settings" // an update keeps or loses a setting of earlier ships
	KindVoters   progress.Kind = "voters"
	KindMembers  progress.Kind = "members" // what a change to the network's nodes, members or devices entails
	KindNoEvents progress.Kind = "no-events"
	KindSecrets  progress.Kind = "secrets" // which nodes can read the secrets
	KindCommit   progress.Kind = "commit"  // a commit's files and its rollout
	KindHosts    progress.Kind = "hosts"   // which nodes may run an instance
	KindPublish  progress.Kind = "publish" // who can get a published pack, and for how long
	KindCopies   progress.Kind = "copies"
	KindBackup   progress.Kind = "backup"
	KindRestore  progress.Kind = "restore"
	KindHeld     progress.Kind = "held" // an app does not start until its secrets are set
)
