package splitdns

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

type resolverMethod struct {
	name        string
	isAvailable func(ctx context.Context, etc string) bool
	set         func(ctx context.Context, etc string, w Want) error
	undo        func(ctx context.Context, etc, iface string) error
}

// methods are tried in this order.
var methods = []resolverMethod{
	{"systemd-resolved", usesResolved, resolvedSet, resolvedUndo},
	{"resolvconf", func(context.Context, string) bool { return hasResolvconf() }, resolvconfSet, resolvconfUndo},
}

// usesResolved reports whether systemd-resolved runs and the C library sends queries to it.
func usesResolved(ctx context.Context, etc string) bool {
	if !hasCommand("resolvectl") || runCommand(ctx, "", "resolvectl", "dns") != nil {
		return false
	}
	if servers := readNameservers(etc); slices.Contains(servers, "127.0.0.53") || slices.Contains(servers, "127.0.0.54") {
		return true
	}
	// Treat an unreadable file as empty.
	b, _ := os.ReadFile(filepath.Join(etc, "nsswitch.conf"))
	return nssResolve.Match(b)
}

var nssResolve = regexp.MustCompile(`(?m)^hosts:.*\bresolve\b`)

// resolvedCommands returns the commands that configure systemd-resolved. "~" marks a routing
// domain, as opposed to a search domain. The mesh's server supports only plain DNS, and a link
// inherits the settings of resolved.conf. The commands therefore disable DNSSEC and DNS-over-TLS on
// the link before they route queries to it.
func resolvedCommands(w Want) [][]string {
	dns := []string{"resolvectl", "dns", w.Interface}
	for _, s := range w.Servers {
		dns = append(dns, s.String())
	}
	domain := []string{"resolvectl", "domain", w.Interface}
	for _, d := range w.Domains {
		domain = append(domain, "~"+d)
	}
	return [][]string{
		dns, {"resolvectl", "dnssec", w.Interface, "no"}, {"resolvectl", "dnsovertls", w.Interface, "no"},
		domain, {"resolvectl", "default-route", w.Interface, "false"},
	}
}

func resolvedSet(ctx context.Context, _ string, w Want) error {
	for _, c := range resolvedCommands(w) {
		if err := runCommand(ctx, "", c...); err != nil {
			return err
		}
	}
	return nil
}

func resolvedUndo(ctx context.Context, _, iface string) error {
	if isInterfaceGone(iface) {
		return nil
	}
	return runCommand(ctx, "", "resolvectl", "revert", iface)
}

// hasResolvconf ignores systemd's imitation, which accepts only the names of interfaces.
func hasResolvconf() bool {
	path, err := exec.LookPath("resolvconf")
	if err == nil {
		path, err = filepath.EvalSymlinks(path)
	}
	return err == nil && filepath.Base(path) != "resolvectl"
}

func resolvconfSet(ctx context.Context, etc string, w Want) error {
	var text strings.Builder
	for _, s := range w.Servers {
		fmt.Fprintf(&text, "nameserver %s\n", s)
	}
	if err := runCommand(ctx, text.String(), "resolvconf", "-a", resolvconfName(w.Interface)); err != nil {
		return err
	}
	if now := readNameservers(etc); len(now) == 0 || now[0] != w.Servers[0].String() {
		return fmt.Errorf("it puts other servers before %s: %s", w.Servers[0], strings.Join(now, " "))
	}
	return nil
}

func resolvconfUndo(ctx context.Context, _, iface string) error {
	if !hasResolvconf() { // its records have gone with it
		return nil
	}
	return runCommand(ctx, "", "resolvconf", "-d", resolvconfName(iface))
}

// resolvconfName returns the name of the interface's record. Both implementations of resolvconf
// sort by name and put tunnels first. The record has no metric, because openresolv puts records
// with any metric last.
func resolvconfName(iface string) string { return "tun0." + iface }
