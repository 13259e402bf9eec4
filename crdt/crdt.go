package crdt

import (
	"crypto/ed25519"
	"crypto/rand"
	"io"
	"iter"
	"time"

	"github.com/formthefog/formation/crdt/internal/noderecord"
	"github.com/formthefog/formation/crdt/internal/state"
	"github.com/formthefog/formation/crdt/internal/statesync"
	"github.com/formthefog/formation/crdt/stmt"
)

// Types of package state, which documents them.
type (
	Author         = state.Author
	BudgetError    = state.BudgetError
	LimitError     = state.LimitError
	Device         = state.Device
	Scopes         = state.Scopes
	Publication    = state.Publication
	Sealed         = state.Sealed
	Vouch          = state.Vouch
	Vouches        = state.Vouches
	ActorID        = state.ActorID
	Op             = state.Op
	Change         = state.Change
	SpecEngine     = state.SpecEngine
	Equivocation   = state.Equivocation
	Membership     = state.Membership
	Admission      = state.Admission
	InviteState    = state.InviteState
	NodeNames      = state.NodeNames
	Omission       = state.Omission
	Phase          = state.Phase
	ClaimPhase     = state.ClaimPhase
	Spec           = state.Spec
	Restore        = state.Restore
	Backups        = state.Backups
	Reservation    = state.Reservation
	Job            = state.Job
	Move           = state.Move
	MoveResult     = state.MoveResult
	Takeover       = state.Takeover
	Copy           = state.Copy
	CopyPeer       = state.CopyPeer
	CopyState      = state.CopyState
	CopyRoles      = state.CopyRoles
	Handover       = state.Handover
	Grant          = state.Grant
	SlotGrant      = state.SlotGrant
	FirmwareLevels = state.FirmwareLevels
	Fallback       = state.Fallback
	Turns          = state.Turns
	FormerSecret   = state.FormerSecret
	ReleaseState   = state.ReleaseState
	Resources      = state.Resources
	Node           = state.Node
	Claim          = state.Claim
	Home           = state.Home
	Base           = state.Base
	DocID          = state.DocID
	Record         = state.Record
	KeptSecret     = state.KeptSecret
	SecretChange   = state.SecretChange
	Registers      = state.Registers
	Secret         = state.Secret
	State          = state.State
	View           = state.View
)

// Types of package statesync, which documents them.
type (
	Fate          = statesync.Fate
	Found         = statesync.Found
	Audit         = statesync.Audit
	Disk          = statesync.Disk
	Gossip        = statesync.Gossip
	Streams       = statesync.Streams
	Lag           = statesync.Lag
	Recovery      = statesync.Recovery
	Reason        = statesync.Reason
	ReplicaConfig = statesync.ReplicaConfig
	Replica       = statesync.Replica
	Stats         = statesync.Stats
)

// Constants of package state, which documents them.
const (
	DefaultBudget         = state.DefaultBudget
	MinBudget             = state.MinBudget
	MaxVCPU               = state.MaxVCPU
	MaxMemory             = state.MaxMemory
	MaxDisk               = state.MaxDisk
	MaxWord               = state.MaxWord
	MaxDevices            = state.MaxDevices
	MaxScopes             = state.MaxScopes
	ScopeRead             = state.ScopeRead
	ScopeDeploy           = state.ScopeDeploy
	ScopeShell            = state.ScopeShell
	ScopeAll              = state.ScopeAll
	MaxHosts              = state.MaxHosts
	MaxPublications       = state.MaxPublications
	MaxSealedNodes        = state.MaxSealedNodes
	MaxRecords            = state.MaxRecords
	MaxVouches            = state.MaxVouches
	MaxVouchInstances     = state.MaxVouchInstances
	MaxOwnNodes           = state.MaxOwnNodes
	MaxRevocations        = state.MaxRevocations
	MaxInstances          = state.MaxInstances
	MaxOps                = state.MaxOps
	MaxValue              = state.MaxValue
	MaxClaim              = state.MaxClaim
	MaxClaimsPerNode      = state.MaxClaimsPerNode
	MaxGeneration         = state.MaxGeneration
	MaxDelegates          = state.MaxDelegates
	MaxBasesPerPublisher  = state.MaxBasesPerPublisher
	MaxReplicas           = state.MaxReplicas
	MaxHolds              = noderecord.MaxHolds
	MaxAddrs              = noderecord.MaxAddrs
	MaxVoters             = state.MaxVoters
	RerootChanges         = state.RerootChanges
	RerootBytes           = state.RerootBytes
	MaxDocBytes           = state.MaxDocBytes
	PhaseRunning          = state.PhaseRunning
	PhaseStopped          = state.PhaseStopped
	PartitionKeep         = state.PartitionKeep
	PartitionStopMinority = state.PartitionStopMinority
	PartitionFence        = state.PartitionFence
	ClaimClaimed          = state.ClaimClaimed
	ClaimFetching         = state.ClaimFetching
	ClaimLaunching        = state.ClaimLaunching
	ClaimRunning          = state.ClaimRunning
	ClaimUnhealthy        = state.ClaimUnhealthy
	ClaimDraining         = state.ClaimDraining
	ClaimStopped          = state.ClaimStopped
	ClaimFailed           = state.ClaimFailed
	AwaitsSecrets         = state.AwaitsSecrets
	MaxSecrets            = state.MaxSecrets
	MaxSecretName         = state.MaxSecretName
	MaxSecretValue        = state.MaxSecretValue
	MaxRecipients         = state.MaxRecipients
	MaxRestoreCommand     = state.MaxRestoreCommand
	MaxReadyWithin        = state.MaxReadyWithin
	ReplicateSync         = state.ReplicateSync
	ReplicateStrict       = state.ReplicateStrict
	ReplicateAsync        = state.ReplicateAsync
	ReplicateOff          = state.ReplicateOff
	MinCopies             = state.MinCopies
	DefaultCopies         = state.DefaultCopies
	MaxCopies             = state.MaxCopies
	MaxMoveID             = state.MaxMoveID
	CopyInStep            = state.CopyInStep
	CopyCatchingUp        = state.CopyCatchingUp
	CopyBehind            = state.CopyBehind
	CopyLost              = state.CopyLost
	WantedStandby         = state.WantedStandby
	WantedVoter           = state.WantedVoter
	ListedStandby         = state.ListedStandby
	ListedVoter           = state.ListedVoter
	Target                = state.Target
	HandoverStopping      = state.HandoverStopping
	HandoverLive          = state.HandoverLive
	HandoverReleased      = state.HandoverReleased
	UnknownSecrets        = state.UnknownSecrets
	BackupsSecret         = state.BackupsSecret
)

// Constants of package statesync, which documents them.
const (
	AgeAfter         = statesync.AgeAfter
	FateHeld         = statesync.FateHeld
	FateWaits        = statesync.FateWaits
	FateSuperseded   = statesync.FateSuperseded
	FateRefused      = statesync.FateRefused
	FateBad          = statesync.FateBad
	MaxGossip        = statesync.MaxGossip
	DiffersAfter     = statesync.DiffersAfter
	LogWhole         = statesync.LogWhole
	LogCut           = statesync.LogCut
	LogAbsent        = statesync.LogAbsent
	LogRepaired      = statesync.LogRepaired
	RefusedSize      = statesync.RefusedSize
	RefusedShape     = statesync.RefusedShape
	RefusedNetwork   = statesync.RefusedNetwork
	RefusedSignature = statesync.RefusedSignature
	RefusedProtocol  = statesync.RefusedProtocol
	RefusedSender    = statesync.RefusedSender
	RefusedRate      = statesync.RefusedRate
	RefusedAuthority = statesync.RefusedAuthority
	RefusedInvalid   = statesync.RefusedInvalid
	RefusedQuota     = statesync.RefusedQuota
	RefusedFrozen    = statesync.RefusedFrozen
	RefusedExpired   = statesync.RefusedExpired
	RefusedStranger  = statesync.RefusedStranger
	RefusedEarly     = statesync.RefusedEarly
	RefusedStale     = statesync.RefusedStale
	RefusedOther     = statesync.RefusedOther
)

// Errors; test for them with errors.Is.
var (
	ErrInUse         = statesync.ErrInUse
	ErrNotOwner      = state.ErrNotOwner
	ErrRevokedKey    = state.ErrRevokedKey
	ErrNotMember     = state.ErrNotMember
	ErrPending       = state.ErrPending
	ErrStale         = state.ErrStale
	ErrQuota         = state.ErrQuota
	ErrValueTooLarge = state.ErrValueTooLarge
	ErrInvalid       = state.ErrInvalid
	ErrFrozen        = state.ErrFrozen
	ErrNotFound      = state.ErrNotFound
	ErrNoSecret      = state.ErrNoSecret
	ErrGaveWay       = state.ErrGaveWay
)

// Open loads a node's Replica from cfg.Dir: see [statesync.Open].
func Open(cfg ReplicaConfig) (*Replica, error) { return statesync.Open(cfg) }

// AuditLog verifies and replays the log in dir without changing it: see [statesync.AuditLog].
func AuditLog(dir string, network stmt.NetworkID, root stmt.Key, engine SpecEngine, each func(Found) error) (Audit, error) {
	return statesync.AuditLog(dir, network, root, engine, each)
}

// NewDisk returns an empty in-memory disk for a simulated Replica.
func NewDisk() *Disk { return statesync.NewDisk() }

// NewState returns the empty state of a network: see [state.NewState].
func NewState(network stmt.NetworkID, root stmt.Key, engine SpecEngine) *State {
	return state.NewState(network, root, engine)
}

// NewModel returns the pure-Go SpecEngine.
func NewModel() SpecEngine { return state.NewModel() }

// NewAuthor returns an Author for the owner of key. raws are the owner's statements. It ignores
// stale statements and those of other owners, and fails on a malformed or forged one.
func NewAuthor(key ed25519.PrivateKey, network stmt.NetworkID, raws [][]byte) (*Author, error) {
	return NewAuthorFrom(key, network, raws, rand.Reader)
}

// NewAuthorFrom is like [NewAuthor], but reads the device and actor IDs from random. Two Authors of
// one owner that read the same bytes equivocate.
func NewAuthorFrom(key ed25519.PrivateKey, network stmt.NetworkID, raws [][]byte, random io.Reader) (*Author, error) {
	return state.NewAuthorFor(key, stmt.KeyOf(key), network, raws, random, time.Now)
}

// NewDelegate is like [NewAuthor] for a delegate of owner. It can Set the instances that list key as
// a delegate, until they must be re-rooted. All other changes return ErrNotOwner.
func NewDelegate(key ed25519.PrivateKey, owner stmt.Key, network stmt.NetworkID, raws [][]byte) (*Author, error) {
	return state.NewAuthorFor(key, owner, network, raws, rand.Reader, time.Now)
}

// NewRegisters starts a run of a node that has no Replica: see [state.NewRegisters].
func NewRegisters(key ed25519.PrivateKey, network stmt.NetworkID, stored uint64) *Registers {
	return state.NewRegisters(key, network, stored)
}

// NameNodes collects the names of nodes for display. It ignores names that are not DNS labels.
func NameNodes(nodes iter.Seq2[stmt.Key, string]) NodeNames { return state.NameNodes(nodes) }

// InstanceID returns the ID of the counter-th instance that device creates for owner.
func InstanceID(owner, device stmt.Key, counter uint64) DocID {
	return state.InstanceID(owner, device, counter)
}

// ParseDocID is the inverse of DocID.String. Errors wrap ErrInvalid.
func ParseDocID(s string) (DocID, error) { return state.ParseDocID(s) }

// ClaimsWithin returns how many claims a node with this budget may publish.
func ClaimsWithin(budget uint64) int { return state.ClaimsWithin(budget) }

// SecretName reports whether s is a valid name for a secret: see [state.SecretName].
func SecretName(s string) bool { return state.SecretName(s) }

// FormerSecretName returns a name for a value in View.FormerSecrets: see [state.FormerSecretName].
func FormerSecretName(n int) string { return state.FormerSecretName(n) }

// IsFormerSecretName reports whether a confidential instance reserves a name: see [state.IsFormerSecretName].
func IsFormerSecretName(name string) bool { return state.IsFormerSecretName(name) }

// OwnerOf returns the owner that an owner, spec or secret statement is about.
func OwnerOf(st *stmt.Statement) stmt.Key { return state.OwnerOf(st) }

// Concerns reports whether st can be one of owner's MeshStatements. It does not verify st.
func Concerns(st *stmt.Statement, owner stmt.Key) bool { return state.Concerns(st, owner) }

// Transient reports whether an error of State.Apply only means that two replicas differ.
func Transient(err error) bool { return state.Transient(err) }

// IsBenign is [state.IsBenign].
func IsBenign(err error) bool { return state.IsBenign(err) }

// NewScopes checks the words that say what a limited key may do. Errors wrap ErrInvalid.
func NewScopes(words ...string) (Scopes, error) { return state.NewScopes(words...) }

// TasksLabel marks the instance of a task. A change cannot add it to an existing instance.
const TasksLabel = state.TasksLabel

// A spec that names its hosts requires the node label HostsLabel to be HostsNamed.
const (
	HostsLabel = state.HostsLabel
	HostsNamed = state.HostsNamed
)

// SignSealed signs an owner's register, which replaces the earlier one of its slot if Seq is higher.
func SignSealed(key ed25519.PrivateKey, network stmt.NetworkID, w Sealed) ([]byte, error) {
	return state.SignSealed(key, network, w)
}

// SignPublication signs an owner's publication of a pack, or its withdrawal. Errors wrap ErrInvalid.
func SignPublication(key ed25519.PrivateKey, network stmt.NetworkID, p Publication) ([]byte, error) {
	return state.SignPublication(key, network, p)
}

// SignVouch signs a key's vouch for a node. Errors wrap ErrInvalid.
func SignVouch(key ed25519.PrivateKey, network stmt.NetworkID, v Vouch) ([]byte, error) {
	return state.SignVouch(key, network, v)
}

// EncodeSpec is [state.EncodeSpec].
func EncodeSpec(s Spec) ([]byte, error) { return state.EncodeSpec(s) }

// DecodeSpec is [state.DecodeSpec].
func DecodeSpec(raw []byte) (Spec, error) { return state.DecodeSpec(raw) }

// CheckCopiesFit refuses the removal of a node by its operator, if one revocation cannot list the node's last copies.
func CheckCopiesFit(all []stmt.NodeCopies) error { return state.CheckCopiesFit(all) }
