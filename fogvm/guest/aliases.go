package guest

import (
	"context"
	"io"
	"net"
	"net/netip"

	"github.com/insomniacslk/dhcp/dhcpv4"

	"github.com/formthefog/formation/fogvm/internal/bridgelease"
	"github.com/formthefog/formation/fogvm/internal/logfile"
	"github.com/formthefog/formation/internal/guest/hostsfile"
	"github.com/formthefog/formation/internal/guest/jobtable"
	"github.com/formthefog/formation/internal/guest/unitfiles"
	"github.com/formthefog/formation/internal/protocol/guestwire"
	"github.com/formthefog/formation/store/run"
)

// The names in this file are for other modules. This module imports the packages that define them.

// Types of the protocol, and of the parts that host and agent share.
type (
	BridgeLease     = bridgelease.Lease
	Channel         = guestwire.Channel
	Config          = guestwire.Config
	Conn            = guestwire.Conn
	DiskUse         = guestwire.DiskUse
	EnvVar          = guestwire.EnvVar
	ExecIO          = guestwire.ExecIO
	ExecRequest     = guestwire.ExecRequest
	FrameType       = guestwire.FrameType
	GateHandler     = guestwire.GateHandler
	GateOrder       = guestwire.GateOrder
	GateResult      = guestwire.GateResult
	HashedStatement = guestwire.HashedStatement
	Health          = guestwire.Health
	Hold            = guestwire.Hold
	HostKeySeed     = guestwire.HostKeySeed
	Info            = guestwire.Info
	JobAnswer       = guestwire.JobAnswer
	JobCall         = guestwire.JobCall
	Location        = guestwire.Location
	Marks           = guestwire.Marks
	Member          = guestwire.Member
	MeshConfig      = guestwire.MeshConfig
	MeshReport      = guestwire.MeshReport
	Name            = guestwire.Name
	News            = guestwire.News
	Peeker          = guestwire.Peeker
	Phase           = guestwire.Phase
	Port            = guestwire.Port
	Power           = guestwire.Power
	Preload         = guestwire.Preload
	Secret          = guestwire.Secret
	Service         = guestwire.Service
	ServiceStatus   = guestwire.ServiceStatus
	StatementSender = guestwire.StatementSender
	Status          = guestwire.Status
	Task            = guestwire.Task
	Template        = guestwire.Template
	User            = guestwire.User
	Wake            = guestwire.Wake
	WindowSize      = guestwire.WindowSize
	JobStarter      = jobtable.Starter
	JobTable        = jobtable.Table
	LogOpener       = logfile.LogOpener
	RotatingFile    = logfile.RotatingFile
)

// Constants of the protocol, and of the parts that host and agent share.
const (
	BridgeInterface        = bridgelease.Interface
	Address                = guestwire.Address
	DiskSerial             = guestwire.DiskSerial
	ExitChangesBusy        = guestwire.ExitChangesBusy
	FrameCode              = guestwire.FrameCode
	FrameEOF               = guestwire.FrameEOF
	FrameError             = guestwire.FrameError
	FrameExit              = guestwire.FrameExit
	FrameJSON              = guestwire.FrameJSON
	FrameResize            = guestwire.FrameResize
	FrameSignal            = guestwire.FrameSignal
	FrameStderr            = guestwire.FrameStderr
	FrameStdin             = guestwire.FrameStdin
	FrameStdout            = guestwire.FrameStdout
	FrameTaken             = guestwire.FrameTaken
	GateEndSocket          = guestwire.GateEndSocket
	GateOpen               = guestwire.GateOpen
	GatePort               = guestwire.GatePort
	GateProcessName        = guestwire.GateProcessName
	GateSocket             = guestwire.GateSocket
	Gateway                = guestwire.Gateway
	HealthCommand          = guestwire.HealthCommand
	HealthHTTP             = guestwire.HealthHTTP
	HealthTCP              = guestwire.HealthTCP
	InitAgent              = guestwire.InitAgent
	InitSystemd            = guestwire.InitSystemd
	InitVariable           = guestwire.InitVariable
	JobCommand             = guestwire.JobCommand
	JobExited              = guestwire.JobExited
	JobHello               = guestwire.JobHello
	JobInterrupted         = guestwire.JobInterrupted
	JobNotStarted          = guestwire.JobNotStarted
	JobOtherBoot           = guestwire.JobOtherBoot
	JobPeek                = guestwire.JobPeek
	JobRefused             = guestwire.JobRefused
	JobRunning             = guestwire.JobRunning
	JobStart               = guestwire.JobStart
	JobTimedOut            = guestwire.JobTimedOut
	JobWait                = guestwire.JobWait
	LogBufferBytes         = guestwire.LogBufferBytes
	MTU                    = guestwire.MTU
	MaintenanceEnv         = guestwire.MaintenanceEnv
	MappedPrefix           = guestwire.MappedPrefix
	MaxAgain               = guestwire.MaxAgain
	MaxConfigBytes         = guestwire.MaxConfigBytes
	MaxFrame               = guestwire.MaxFrame
	MaxGone                = guestwire.MaxGone
	MaxJobOutput           = guestwire.MaxJobOutput
	MaxLocations           = guestwire.MaxLocations
	MaxLowers              = guestwire.MaxLowers
	MaxNews                = guestwire.MaxNews
	MaxOffer               = guestwire.MaxOffer
	MaxReason              = guestwire.MaxReason
	MeshInterface          = guestwire.MeshInterface
	MeshMTU                = guestwire.MeshMTU
	MeshPort               = guestwire.MeshPort
	ModuleList             = guestwire.ModuleList
	PhaseFailed            = guestwire.PhaseFailed
	PhaseReady             = guestwire.PhaseReady
	PhaseStarting          = guestwire.PhaseStarting
	PhaseStopping          = guestwire.PhaseStopping
	PhaseUnhealthy         = guestwire.PhaseUnhealthy
	PortName               = guestwire.PortName
	ReasonRestoringVolumes = guestwire.ReasonRestoringVolumes
	ReasonTaskAbandoned    = guestwire.ReasonTaskAbandoned
	RestartAlways          = guestwire.RestartAlways
	RestartNever           = guestwire.RestartNever
	RestartOnFailure       = guestwire.RestartOnFailure
	SecretsDir             = guestwire.SecretsDir
	SpareSSHPort           = guestwire.SpareSSHPort
	StatusInterval         = guestwire.StatusInterval
	StoppedVariable        = guestwire.StoppedVariable
	Subnet                 = guestwire.Subnet
	TaskVariable           = guestwire.TaskVariable
	TemplateReadyLine      = guestwire.TemplateReadyLine
	TemplateVariable       = guestwire.TemplateVariable
	TreesSerial            = guestwire.TreesSerial
	Version                = guestwire.Version
	VolumesAwaited         = guestwire.VolumesAwaited
	VolumesCommand         = guestwire.VolumesCommand
	VolumesSerial          = guestwire.VolumesSerial
	VolumesSource          = guestwire.VolumesSource
	VolumesVariable        = guestwire.VolumesVariable
	WithdrawEnv            = guestwire.WithdrawEnv
	SuccessorArg           = unitfiles.SuccessorArg
)

// Errors and values of the protocol, and of the parts that host and agent share.
var (
	ErrAgentNotRestarted = guestwire.ErrAgentNotRestarted
	ErrFrame             = guestwire.ErrFrame
	ErrNoTask            = guestwire.ErrNoTask
	MeshVirtual          = guestwire.MeshVirtual
)

// CheckBridgeNetwork calls [bridgelease.CheckNetwork].
func CheckBridgeNetwork(network, mesh netip.Prefix) error {
	return bridgelease.CheckNetwork(network, mesh)
}

// DHCPPayload calls [bridgelease.DHCPPayload].
func DHCPPayload(packet []byte) ([]byte, error) { return bridgelease.DHCPPayload(packet) }

// ReadBridgeLease calls [bridgelease.Read].
func ReadBridgeLease(ack *dhcpv4.DHCPv4, mesh netip.Prefix) (BridgeLease, error) {
	return bridgelease.Read(ack, mesh)
}

// AcceptVolumesCommand calls [guestwire.AcceptVolumesCommand].
func AcceptVolumesCommand() []string { return guestwire.AcceptVolumesCommand() }

// AwaitTemplate calls [guestwire.AwaitTemplate].
func AwaitTemplate(port io.ReadWriter) (Template, error) { return guestwire.AwaitTemplate(port) }

// BundledVariables calls [guestwire.BundledVariables].
func BundledVariables(secrets []Secret) ([]string, error) { return guestwire.BundledVariables(secrets) }

// ClipReason calls [guestwire.ClipReason].
func ClipReason(s string) string { return guestwire.ClipReason(s) }

// Connect calls [guestwire.Connect].
func Connect(ctx context.Context, rw io.ReadWriteCloser) (*Conn, error) {
	return guestwire.Connect(ctx, rw)
}

// EqualSecrets calls [guestwire.EqualSecrets].
func EqualSecrets(a, b []Secret) bool { return guestwire.EqualSecrets(a, b) }

// GateRequest calls [guestwire.GateRequest].
func GateRequest(service string, port int) []byte { return guestwire.GateRequest(service, port) }

// GrowDiskCommand calls [guestwire.GrowDiskCommand].
func GrowDiskCommand(serial string, size uint64) []string {
	return guestwire.GrowDiskCommand(serial, size)
}

// HashStatements calls [guestwire.HashStatements].
func HashStatements(raws [][]byte) []HashedStatement { return guestwire.HashStatements(raws) }

// IsSSHPort calls [guestwire.IsSSHPort].
func IsSSHPort(port int) bool { return guestwire.IsSSHPort(port) }

// IsWrittenByAgent calls [guestwire.IsWrittenByAgent].
func IsWrittenByAgent(name string) bool { return guestwire.IsWrittenByAgent(name) }

// LayerSerial calls [guestwire.LayerSerial].
func LayerSerial(i int) string { return guestwire.LayerSerial(i) }

// LayerSerialOf calls [guestwire.LayerSerialOf].
func LayerSerialOf(i int, name string) string { return guestwire.LayerSerialOf(i, name) }

// LogPrefix calls [guestwire.LogPrefix].
func LogPrefix(service string) string { return guestwire.LogPrefix(service) }

// NameOf calls [guestwire.NameOf].
func NameOf(raw []byte) Name { return guestwire.NameOf(raw) }

// NewChannel calls [guestwire.NewChannel].
func NewChannel(conn net.Conn) *Channel { return guestwire.NewChannel(conn) }

// NewHostKey calls [guestwire.NewHostKey].
func NewHostKey() (public string, err error) { return guestwire.NewHostKey() }

// NewHostKeySeed calls [guestwire.NewHostKeySeed].
func NewHostKeySeed() HostKeySeed { return guestwire.NewHostKeySeed() }

// ParseTask calls [guestwire.ParseTask].
func ParseTask(env map[string]string) (t Task, ok bool) { return guestwire.ParseTask(env) }

// PreloadFor calls [guestwire.PreloadFor].
func PreloadFor(cfg Config, memory uint64) Preload { return guestwire.PreloadFor(cfg, memory) }

// ReadChangesCommand calls [guestwire.ReadChangesCommand].
func ReadChangesCommand(still bool) []string { return guestwire.ReadChangesCommand(still) }

// ReadConflictsCommand calls [guestwire.ReadConflictsCommand].
func ReadConflictsCommand() []string { return guestwire.ReadConflictsCommand() }

// ReadFrame calls [guestwire.ReadFrame].
func ReadFrame(r io.Reader) (FrameType, []byte, error) { return guestwire.ReadFrame(r) }

// ReadHostKey calls [guestwire.ReadHostKey].
func ReadHostKey(ctx context.Context, openExec func(ExecRequest) (net.Conn, error)) (HostKeySeed, error) {
	return guestwire.ReadHostKey(ctx, openExec)
}

// ReadMeshReport calls [guestwire.ReadMeshReport].
func ReadMeshReport(r io.Reader) (MeshReport, error) { return guestwire.ReadMeshReport(r) }

// ReadNews calls [guestwire.ReadNews].
func ReadNews(r io.Reader) (News, error) { return guestwire.ReadNews(r) }

// RestartServiceCommand calls [guestwire.RestartServiceCommand].
func RestartServiceCommand() []string { return guestwire.RestartServiceCommand() }

// RunExec calls [guestwire.RunExec].
func RunExec(ctx context.Context, conn net.Conn, stdio ExecIO) (code int, err error) {
	return guestwire.RunExec(ctx, conn, stdio)
}

// SecretsOfService calls [guestwire.SecretsOfService].
func SecretsOfService(all []Secret, service string, own bool, files []string) (out []Secret, err error) {
	return guestwire.SecretsOfService(all, service, own, files)
}

// ServeGate calls [guestwire.ServeGate].
func ServeGate(ctx context.Context, rw io.ReadWriteCloser, info Info, statuses <-chan Status, h GateHandler) error {
	return guestwire.ServeGate(ctx, rw, info, statuses, h)
}

// ServiceAddresses calls [guestwire.ServiceAddresses].
func ServiceAddresses(mesh netip.Prefix, instance string, slot int, services []string) (out []netip.Addr) {
	return guestwire.ServiceAddresses(mesh, instance, slot, services)
}

// ServiceRange calls [guestwire.ServiceRange].
func ServiceRange(mesh netip.Prefix) netip.Prefix { return guestwire.ServiceRange(mesh) }

// ServiceSSHPort calls [guestwire.ServiceSSHPort].
func ServiceSSHPort(index int) int { return guestwire.ServiceSSHPort(index) }

// ServiceStatusCommand calls [guestwire.ServiceStatusCommand].
func ServiceStatusCommand() []string { return guestwire.ServiceStatusCommand() }

// Sum calls [guestwire.Sum].
func Sum[V any](names map[Name]V) Name { return guestwire.Sum(names) }

// SyncVolumesCommand calls [guestwire.SyncVolumesCommand].
func SyncVolumesCommand() []string { return guestwire.SyncVolumesCommand() }

// ToolboxSerialOf calls [guestwire.ToolboxSerialOf].
func ToolboxSerialOf(i int, name string) string { return guestwire.ToolboxSerialOf(i, name) }

// WriteFrame calls [guestwire.WriteFrame].
func WriteFrame(w io.Writer, t FrameType, payload []byte) error {
	return guestwire.WriteFrame(w, t, payload)
}

// WriteMeshReport calls [guestwire.WriteMeshReport].
func WriteMeshReport(w io.Writer, m MeshReport) error { return guestwire.WriteMeshReport(w, m) }

// WriteNews calls [guestwire.WriteNews].
func WriteNews(w io.Writer, n News) error { return guestwire.WriteNews(w, n) }

// WriteVolumesCommand calls [guestwire.WriteVolumesCommand].
func WriteVolumesCommand() []string { return guestwire.WriteVolumesCommand() }

// AddedHosts calls [hostsfile.AddedHosts].
func AddedHosts(text string, isImage bool, own ...string) (added []run.Host, invalid []string) {
	return hostsfile.AddedHosts(text, isImage, own...)
}

// LogAt calls [logfile.LogAt].
func LogAt(path string) LogOpener { return logfile.LogAt(path) }

// NewRotatingFile calls [logfile.NewRotatingFile].
func NewRotatingFile(open LogOpener, max int64) (*RotatingFile, error) {
	return logfile.NewRotatingFile(open, max)
}

// OpenRotatingFile calls [logfile.OpenRotatingFile].
func OpenRotatingFile(path string, max int64) (*RotatingFile, error) {
	return logfile.OpenRotatingFile(path, max)
}
