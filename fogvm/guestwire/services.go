package guestwire

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/formthefog/formation/store/run"
)

// Service is one of the compose services that share a VM; see store.Service. The VM's agent starts
// one more agent for it, in namespaces of its own, and is that agent's host.
type Service struct {
	Name      string           `json:"name"`
	Layers    []int            `json:"layers,omitempty"`
	DependsOn []run.Dependency `json:"depends_on,omitempty"`
	Network   string           `json:"network,omitempty"`
	Job       bool             `json:"job,omitempty"`
	// Own is set for the service that the instance is named after. It gets the secrets with plain names.
	Own bool `json:"own,omitempty"`
	// Stopped means that the owner has stopped this service alone.
	Stopped bool `json:"stopped,omitempty"`
	// Folder has the service's files on the VM's disk; "" means Name.
	Folder string `json:"folder,omitempty"`
	Config Config `json:"config"`
}

// ServiceFoldersLabel is the key of a pack label with the result of FormatServiceFolders.
const ServiceFoldersLabel = "formation.service-folders"

// FormatServiceFolders encodes the Service.Folder of each service's name.
func FormatServiceFolders(folders map[string]string) string {
	var words []string
	for _, name := range slices.Sorted(maps.Keys(folders)) {
		if folders[name] != name {
			words = append(words, name+"="+folders[name])
		}
	}
	return strings.Join(words, " ")
}

// ParseServiceFolders reverses FormatServiceFolders. It skips a folder that is no plain name.
func ParseServiceFolders(text string) map[string]string {
	folders := map[string]string{}
	for word := range strings.FieldsSeq(text) {
		if name, folder, _ := strings.Cut(word, "="); folder != "" && folder != "." && folder != ".." && !strings.Contains(folder, "/") {
			folders[name] = folder
		}
	}
	return folders
}

// Member is what the agent of a Service must know about its place in the VM.
type Member struct {
	Address string `json:"address"`
	SSHPort int    `json:"ssh_port"`
}

// StoppedVariable in a spec's environment lists the services that do not run, separated by commas.
const StoppedVariable = "FORM_STOPPED"

// ServiceStatus is the state of one service.
type ServiceStatus struct {
	Name string `json:"name"`
	Status
}

// The names of the commands for services, which are built into the agent.
const (
	ServiceStatusName  = "@services"
	RestartServiceName = "@restart-service"
)

// ServiceStatusCommand returns the command that prints a ServiceStatus for each service, as a JSON array.
func ServiceStatusCommand() []string { return []string{ServiceStatusName} }

// RestartServiceCommand returns the command that stops ExecRequest.Service and starts it again.
func RestartServiceCommand() []string { return []string{RestartServiceName} }

// GatePort leads to the TCP ports of a VM's services, several of which may use the same number. A
// client sends GateRequest. The gate answers with one byte: GateOpen, after which the connection
// belongs to the service, or any other if nothing listens there.
const (
	GatePort = 65021
	GateOpen = '+'
)

// GateRequest returns the first bytes for GatePort.
func GateRequest(service string, port int) []byte { return fmt.Appendf(nil, "%s %d\n", service, port) }

// ServiceSSHPort returns the VM's port for SSH into the service with this index.
func ServiceSSHPort(index int) int { return SpareSSHPort + 1 + index }

// IsSSHPort reports whether a guest may serve SSH on a port.
func IsSSHPort(port int) bool {
	return port == 22 || port >= SpareSSHPort && port < ServiceSSHPort(run.MaxServices)
}

// ServiceRange contains the addresses of services. It is Docker's range, which programs know as
// private, unless the mesh uses that.
func ServiceRange(mesh netip.Prefix) netip.Prefix {
	if docker := netip.MustParsePrefix("172.16.0.0/12"); !docker.Overlaps(mesh) {
		return docker
	}
	return netip.MustParsePrefix("100.112.0.0/12")
}

// ServiceAddresses returns a distinct address for each service of a replica. The owner's other
// guests derive the same ones. An address outlives releases and moves.
func ServiceAddresses(mesh netip.Prefix, instance string, slot int, services []string) (out []netip.Addr) {
	within := ServiceRange(mesh)
	for _, name := range services {
		for try := 0; ; try++ {
			sum, at := sha256.Sum256(fmt.Appendf(nil, "%s/%d/%s/%d", instance, slot, name, try)), within.Addr().As4()
			binary.BigEndian.PutUint32(at[:], binary.BigEndian.Uint32(at[:])|binary.BigEndian.Uint32(sum[:])>>within.Bits())
			if a := netip.AddrFrom4(at); at[3] != 0 && at[3] != 255 && !slices.Contains(out, a) {
				out = append(out, a)
				break
			}
		}
	}
	return out
}

// SecretsOfService returns those of an instance's secrets that belong to a service, under the names
// that the service knows. files are the names of the service's secret files, and own is Service.Own.
func SecretsOfService(all []Secret, service string, own bool, files []string) (out []Secret, err error) {
	if own {
		return all, nil // an agent ignores those of further services
	}
	bundle, err := BundledVariables(all)
	if err != nil {
		return nil, err
	}
	if variables := run.VariablesOfService(service, bundle); len(variables) > 0 {
		const partBytes = 4 << 10 // fits a secret of the swarm
		parts, err := run.PackVariables(variables, partBytes)
		if err != nil {
			return nil, err
		}
		for n, part := range parts {
			out = append(out, Secret{Name: run.VariablesSecret(n), Value: part, Env: true})
		}
	}
	for _, name := range slices.Compact(slices.Sorted(slices.Values(files))) {
		if i := slices.IndexFunc(all, func(s Secret) bool { return s.Name == run.ServiceSecret(service, name) }); i >= 0 {
			out = append(out, Secret{Name: name, Value: all[i].Value})
		}
	}
	return out, nil
}

// LogPrefix begins each line of a service in the log of its VM.
func LogPrefix(service string) string { return service + " | " }
