// Package compose translates a compose project into instances. It reads the project's files, and
// needs neither a swarm nor an image.
//
// Guarantees: every key is translated or has a Finding with its file and line. A service's variables
// and secrets appear in no run configuration and no JSON. If the files are valid by the compose
// specification, one Load returns all findings.
//
// Load is not safe while other code uses logrus, because it captures compose-go's warnings there.
package compose

import (
	"fmt"
	"slices"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/store/run"
)

// Project is a translated compose project.
type Project struct {
	Name     string     `json:"project"`  // a DNS label
	Services []*Service `json:"services"` // the selected ones, by name
	Findings []Finding  `json:"findings"` // by file and line
	// Confidential is the run.Settings.Confidential that the file demands for all services.
	Confidential string `json:"confidential,omitempty"`
	// SecretFiles are the files of its secrets and variables.
	SecretFiles []string `json:"-"`
	// SharedVMs are the instances that run several of the services.
	SharedVMs []*SharedVM `json:"-"`
	// DockerName is the project's name in Docker. "a_b" and "a-b" are two projects with the same Name.
	DockerName string `json:"-"`
	// DeclaredInstances has the instance names of all services, including those that are not selected.
	DeclaredInstances []string `json:"-"`
	// Programs tell the project from another with the same files; see describeServices.
	Programs []string `json:"-"`
	// Folder is the base of the project's relative paths.
	Folder string `json:"-"`
	// IsIncomplete means that this machine lacks a variable or a file. Inherit may withdraw findings about those.
	IsIncomplete bool `json:"-"`
	// NeedsOwner means that Inherit has refused the project because it got no secrets.
	NeedsOwner bool `json:"-"`

	loaded translator // as it was before the translation
}

// IsRefused reports whether a finding keeps the project from running.
func (p *Project) IsRefused() bool {
	return slices.ContainsFunc(p.Findings, func(f Finding) bool { return f.Level == Refusal })
}

// Level is the severity of a Finding.
type Level string

// The levels.
const (
	Note    Level = "note"
	Warning Level = "warning"
	Refusal Level = "error"
)

// Finding is a place in a compose file that Formation treats differently from Docker.
type Finding struct {
	Level Level  `json:"level"`
	File  string `json:"file"`
	Line  int    `json:"line"`
	Key   string `json:"key"` // "services.web.pid"; "" if the text names it
	Text  string `json:"text"`
}

func (f Finding) String() string {
	text := f.Text
	if f.Key != "" {
		text = f.Key + ": " + text
	}
	return fmt.Sprintf("%s:%d: %s: %s", f.File, f.Line, f.Level, text)
}

// Service is one service as an instance.
type Service struct {
	Name        string       `json:"service"`
	Instance    string       `json:"instance"`
	RunsIn      string       `json:"runs_in,omitempty"` // the instance of its SharedVM
	Image       string       `json:"image,omitempty"`
	Build       *Build       `json:"build,omitempty"` // nil: Image is pulled; services may share one
	Replicas    int          `json:"replicas"`
	VCPU        int          `json:"vcpu"`
	MemoryBytes uint64       `json:"memory_bytes"`
	Borrowed    uint64       `json:"borrowed_memory_bytes,omitempty"` // as store.RunConfig.BorrowedBytes
	DiskBytes   uint64       `json:"disk_bytes"`
	Restart     string       `json:"restart"`
	Job         bool         `json:"job"` // another service waits for it to complete
	Public      bool         `json:"public"`
	Ports       []Port       `json:"ports,omitempty"`
	DependsOn   []Dependency `json:"depends_on,omitempty"`
	Aliases     []run.Alias  `json:"aliases,omitempty"`
	Volumes     []Volume     `json:"volumes,omitempty"`
	Mounts      []run.Mount  `json:"mounts,omitempty"`
	Views       []run.View   `json:"views,omitempty"` // further mounts of its volumes
	// PublicUDP are the UDP ports that ingress nodes serve, each under its number Local.
	PublicUDP []Port `json:"public_udp,omitempty"`
	// Domains are the own DNS names that lead to it.
	Domains []domain.Rule `json:"domains,omitempty"`

	Pull    image.PullMode    `json:"-"`
	Attach  bool              `json:"-"` // form up shows its output
	Secrets map[string][]byte `json:"-"` // files, by the name of the secret
	// HasCompleted is set by a plan if the service stays in its shared VM without running again.
	HasCompleted bool `json:"-"`

	project   string
	config    types.ServiceConfig
	settings  run.Settings // only those that no image has; see NewRelease
	siblings  types.Services
	sources   *sources
	variables map[string]string
	isAsked   bool                // it is behind a profile, and the command names it, its profile or a dependent
	copies    map[string]fileCopy // by Mount.Path

	stored      storedService
	inputs      inputs
	kept        map[string]keptFiles // of copies, by the path in the pack
	staysPublic bool                 // neither the file nor a flag makes it public
	isUndecided bool                 // neither says whether it is public

	networks  []string // see ListNetworks
	udpPorts  []Port
	publicTCP []Port // a Target of 0 stands for the first port

	sourceMounts   []sourceMount
	homes          []*home
	seeds          []seedFiles
	hidden         []string // see run.Data
	earlierVolumes []*home  // without a name; no mount has inherited them
	copiedBytes    int64

	vm            *SharedVM // nil: it has a VM of its own
	network       string    // the member whose network it uses
	volumesFrom   []volumesSource
	shown         map[*home][]sourceMount
	isInternal    bool // it has only internal networks
	callsSharedVM bool // it refers to a service that has no instance of its own
}

// Build is the Dockerfile of a service.
type Build struct {
	Context    string            `json:"context"`
	Dockerfile string            `json:"dockerfile"`
	Target     string            `json:"target,omitempty"`
	Inline     []byte            `json:"-"`
	Args       map[string]string `json:"-"`
	Secrets    map[string][]byte `json:"-"`
	NoCache    bool              `json:"-"`
	Pull       bool              `json:"-"`
}

// Port is an entry under ports. form up forwards the TCP ones.
type Port struct {
	Local  int `json:"local"` // 0: any free port
	Target int `json:"target"`

	loopback bool // the file binds it to a loopback address
}

// Conditions of a Dependency.
const (
	Started   = types.ServiceConditionStarted
	Healthy   = types.ServiceConditionHealthy
	Completed = types.ServiceConditionCompletedSuccessfully
)

// Dependency is a selected service that another one waits for.
type Dependency struct {
	Service   string `json:"service"`
	Condition string `json:"condition"`
	Required  bool   `json:"required"`
	Restart   bool   `json:"restart"` // an update of Service restarts the dependent
}

// Volume is a volume of a service.
type Volume struct {
	run.Volume
	Name string `json:"name,omitempty"` // of the volume or the folder in the file; "": anonymous
}
