package compose

import (
	"reflect"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
)

// keyRule decides how a key and all keys below it are reported. The zero rule means that the
// translator handles the key.
type keyRule struct {
	level Level
	text  string
}

// keyRules has every key of the specification, without the names of services and the like.
var keyRules = func() map[string]keyRule {
	all := map[string]keyRule{}
	add := func(r keyRule, prefixes, names string) {
		for prefix := range strings.SplitSeq(prefixes, " ") {
			for name := range strings.FieldsSeq(names) {
				all[strings.TrimPrefix(prefix+"."+name, ".")] = r
			}
		}
	}
	carry := func(prefixes, names string) { add(keyRule{}, prefixes, names) }
	note := func(prefixes, names, why string) { add(keyRule{Note, "ignored: " + why}, prefixes, names) }
	warn := func(prefixes, names, why string) { add(keyRule{Warning, "ignored: " + why}, prefixes, names) }
	refuse := func(prefixes, names, why string) { add(keyRule{Refusal, why}, prefixes, names) }
	const s = "services"

	carry(" services networks volumes secrets configs", "name")
	carry(s, `profiles extends image pull_policy platform command entrypoint user working_dir stop_signal
		environment env_file restart scale attach container_name hostname links networks.aliases network_mode
		volumes_from ipc cpus cpu_count mem_limit mem_reservation shm_size tmpfs expose`)
	carry(s, "stop_grace_period extra_hosts sysctls ulimits umask group_add domainname stdin_open tty storage_opt dns dns_search")
	carry(s+".pre_stop", "command user working_dir environment")
	carry(s+".depends_on", "condition restart required")
	carry(s+".healthcheck", "test timeout interval retries start_period disable")
	carry(s+".ports", "target published protocol host_ip mode")
	carry(s+".volumes", "type source target read_only bind.create_host_path volume.subpath volume.nocopy tmpfs.size tmpfs.mode")
	carry(s+".secrets "+s+".configs", "source target uid gid mode")
	carry(s+".build", "context dockerfile dockerfile_inline args target no_cache pull tags secrets.source secrets.target")
	carry(s+".deploy", "mode replicas restart_policy.condition")
	carry(s+".deploy.resources.limits "+s+".deploy.resources.reservations", "cpus memory")
	carry("networks", "internal")
	carry("volumes", "driver")
	carry("secrets configs", "file environment content")

	note(s, "cap_add privileged pre_stop.privileged", "root has all privileges in its own VM")
	note(s, "cap_drop security_opt userns_mode cgroup cgroup_parent isolation runtime uts device_cgroup_rules",
		"a VM isolates the service")
	note(s, `blkio_config cpu_percent cpu_period cpu_quota cpu_rt_period cpu_rt_runtime cpuset cpu_shares memswap_limit
		mem_swappiness oom_kill_disable oom_score_adj pids_limit deploy.resources.limits.pids
		deploy.resources.reservations.pids`, "the size of the VM limits the service; set cpus and mem_limit")
	note(s, "logging log_driver log_opt", "form logs shows the output")
	note(s, "init", "every VM has an init process")
	note(s, "develop", "run form up again after a change")
	note(s, "pull_refresh_after", "use form up --pull always")
	note(s, "healthcheck.start_interval", "the check runs every second until it first passes")
	note(s, "read_only", "the root file system is writable")
	note(s, "labels label_file annotations deploy.labels build.labels ports.name ports.app_protocol volumes.volume.labels", "no program reads such labels here")
	note("networks volumes secrets configs", "labels", "no program reads such labels here")
	note(s+".deploy", "update_config rollback_config endpoint_mode", "the swarm rolls out and names replicas by its own rules")
	note(s+".deploy.restart_policy", "delay max_attempts window", "restarts continue without a limit, with growing delays")
	note(s+".volumes", "consistency bind.selinux bind.propagation bind.recursive", "no folder of a host is mounted")
	note(s+".build", "cache_from cache_to provenance sbom isolation network shm_size ulimits platforms",
		"form builds for the architecture of the swarm's nodes, with its own sandbox and cache")
	note(s+".build.secrets", "uid gid mode", "set it in RUN --mount")
	const oneNetwork = "all services of the project share one private network"
	note(s+".networks", "driver_opts gw_priority interface_name priority use_service_name_alias", oneNetwork)
	note("networks", "driver driver_opts ipam attachable enable_ipv4 enable_ipv6", oneNetwork)
	add(keyRule{Note, "other instances on this network have their full names, such as PROJECT-SERVICE.dev.formation.cloud"}, "networks", "external")

	warn(s, "mac_address networks.ipv4_address networks.ipv6_address networks.link_local_ips networks.mac_address",
		"the swarm assigns addresses; use the service's name")
	warn(s, "dns_opt build.extra_hosts", knownNames)
	warn(s, "deploy.placement", "choose nodes with form update --label")
	warn(s, "build.no_cache_filter", "use form up --no-cache")

	refuse(s, "devices gpus", "a service cannot use a host's devices; remove the key")
	refuse(s+".deploy.resources.limits "+s+".deploy.resources.reservations", "devices generic_resources", "a service cannot use a host's devices; remove the key")
	refuse(s, "pid net", "a service cannot see the processes of a host or of another service; remove the key")
	refuse(s, "use_api_socket provider models credential_spec volume_driver", "needs Docker itself; remove the key")
	refuse(s, "pre_start post_start", "only the hook pre_stop is supported; move the command into the entrypoint or into a service of its own")
	refuse(s, "external_links",
		"no container of Docker can be reached; remove the key; to reach another project, share an external network with it, and use a full name, such as PROJECT-SERVICE.dev.formation.cloud")
	refuse(s, "dockerfile", "move it below build")
	refuse(s, "volumes.image", "images cannot be mounted; use COPY --from in a Dockerfile")
	refuse(s+".build", "entitlements privileged", "builds have no privileges; remove the key")
	refuse(s+".build", "ssh", "builds have no SSH agent; pass a key under build.secrets")
	refuse(s+".build", "additional_contexts", "a build has one context; move the files into it")
	refuse("volumes", "external driver_opts", "data outside the swarm cannot be mounted; remove the key to begin with an empty volume")
	refuse("secrets configs", "external driver driver_opts template_driver", "needs Docker itself; use file or environment")
	refuse("", "models", "needs Docker itself; remove the key")
	refuse("", "jobs", "jobs are not supported; start the task with form run")
	return all
}()

func yamlFields(t reflect.Type) map[string]reflect.StructField {
	out := map[string]reflect.StructField{}
	for _, f := range reflect.VisibleFields(t) {
		if name, _, _ := strings.Cut(f.Tag.Get("yaml"), ","); name != "" && name != "-" && name[0] != '#' {
			out[name] = f
		}
	}
	return out
}

// applyRules reports the keys below v that are set but not translated.
func (t *translator) applyRules(v reflect.Value, at, pattern key) {
	if v.IsZero() || (v.Kind() == reflect.Map || v.Kind() == reflect.Slice) && v.Len() == 0 {
		return
	}
	if r, ok := keyRules[pattern.String()]; ok {
		if r.level != "" {
			t.addFinding(r.level, at, "%s", r.text)
		}
		return
	}
	switch v.Kind() {
	case reflect.Pointer:
		t.applyRules(v.Elem(), at, pattern)
	case reflect.Struct:
		for name, f := range yamlFields(v.Type()) {
			t.applyRules(v.FieldByIndex(f.Index), at.with(name), pattern.with(name))
		}
	case reflect.Map:
		for name, value := range v.Seq2() {
			t.applyRules(value, at.with(name.String()), pattern)
		}
	case reflect.Slice:
		for _, item := range v.Seq2() {
			t.applyRules(item, at.item(identifyItem(item.Interface())), pattern)
		}
	default:
		t.addFinding(Warning, at, "ignored: this version of form does not know the key")
	}
}

// identifyItem returns a word by which a list item is found in its file.
func identifyItem(item any) string {
	switch v := item.(type) {
	case types.ServiceVolumeConfig:
		return v.Target
	case types.ServicePortConfig:
		return strconv.Itoa(int(v.Target))
	case types.ServiceSecretConfig:
		return v.Source
	}
	return ""
}
