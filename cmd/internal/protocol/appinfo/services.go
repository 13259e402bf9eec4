package appinfo

import (
	"cmp"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/fogvm/guestwire"
)

// ServiceVariable names the compose service of an instance, in its environment.
const ServiceVariable = "FORM_SERVICE"

// ProjectVariable names the compose project of an instance, in its environment. Every node has the spec, so
// form down works even while the nodes that have the pack are down.
const ProjectVariable = "FORM_PROJECT"

// ServicesOf returns the services that share the VM of an instance, or nil.
func ServicesOf(i api.Instance) []names.Service {
	return names.Services(cmp.Or(i.RunsIn, i.Name), i.Spec.Env)
}

// AsService returns an instance as one of its services. Other names leave it unchanged.
func AsService(i api.Instance, service string) api.Instance {
	for _, s := range ServicesOf(i) {
		if s.Name == service && s.Instance != "" {
			i.RunsIn, i.Name, i.Service = cmp.Or(i.RunsIn, i.Name), s.Instance, s.Name
		}
	}
	return i
}

// ListServiceInstances returns the instance names of the services that share a VM.
func ListServiceInstances(i api.Instance) (all []string) {
	for _, s := range ServicesOf(i) {
		all = append(all, s.Instance)
	}
	return all
}

// ListStoppedServices returns the services of a shared VM that the owner has stopped.
func ListStoppedServices(env map[string]string) []string {
	return strings.FieldsFunc(env[guestwire.StoppedVariable], func(r rune) bool { return r == ',' })
}

// TaskOf reads the task from an instance's variables and labels. It returns false for other
// instances.
func TaskOf(env, labels map[string]string) (guestwire.Task, bool) {
	t, ok := guestwire.ParseTask(env)
	return t, ok && labels[nodelabel.Tasks] == nodelabel.TasksRun
}
