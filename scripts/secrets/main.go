// Command secrets searches for keys, recovery words and tickets in files that other users may read,
// such as logs and command lines (/proc/PID/cmdline).
//
//	go run ./scripts/secrets [-known FILE]... FILE|DIR...
//
// The content of a -known file, such as a password, also counts as a secret. The command prints
// where it found a secret, never the secret itself, and then exits 1.
package main

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/tyler-smith/go-bip39"

	"github.com/formthefog/formation/crdt/stmt"
)

func main() {
	var known []string
	flag.Func("known", "file whose content is a secret (repeatable)", func(name string) error {
		b, err := os.ReadFile(name)
		known = append(known, strings.TrimSpace(string(b)))
		return err
	})
	flag.Parse()
	found, err := searchAll(flag.Args(), known)
	for _, f := range found {
		fmt.Println(f)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
	}
	if err != nil || len(found) > 0 {
		os.Exit(1)
	}
}

// searchAll returns a line "FILE: KIND" for each kind of secret in each file.
func searchAll(paths, known []string) (found []string, err error) {
	for _, top := range paths {
		werr := filepath.WalkDir(top, func(name string, e fs.DirEntry, err error) error {
			if errors.Is(err, fs.ErrNotExist) {
				return nil // a process that has ended
			}
			if err != nil || !e.Type().IsRegular() {
				return err
			}
			b, err := os.ReadFile(name)
			if errors.Is(err, fs.ErrNotExist) {
				return nil
			}
			for _, kind := range findSecrets(b, known) {
				found = append(found, name+": "+kind)
			}
			return err
		})
		err = errors.Join(err, werr)
	}
	return found, err
}

var (
	ticketPattern = regexp.MustCompile(`form1[0-9A-Za-z_-]{20,}`)
	wordPattern   = regexp.MustCompile(`[A-Za-z]+`)
)

// findSecrets returns the kinds of secrets in text.
func findSecrets(text []byte, known []string) (kinds []string) {
	add := func(kind string, is bool) {
		if is {
			kinds = append(kinds, kind)
		}
	}
	ticket := false
	for _, t := range ticketPattern.FindAll(text, -1) {
		_, err := stmt.ParseTicket(string(t))
		ticket = ticket || err == nil
	}
	add("a ticket", ticket)
	add("the words of a key", hasRecoveryWords(text))
	add("a private key", bytes.Contains(text, []byte("PRIVATE KEY-----")) || bytes.Contains(text, []byte("AGE-SECRET-KEY-1")))
	add("a known secret", slices.ContainsFunc(known, func(k string) bool { return k != "" && bytes.Contains(text, []byte(k)) }))
	return kinds
}

// hasRecoveryWords reports whether text contains 12 or 24 BIP-39 words with a valid checksum. It
// ignores numbers, line ends and punctuation between them.
func hasRecoveryWords(text []byte) bool {
	var run []string
	for _, w := range wordPattern.FindAll(text, -1) {
		one := strings.ToLower(string(w))
		if _, ok := bip39.GetWordIndex(one); !ok {
			run = run[:0]
			continue
		}
		run = append(run, one)
		for _, n := range []int{12, 24} {
			// One in 16 runs of 12 list words passes the checksum by chance. Logs do not contain
			// such runs.
			if len(run) >= n && bip39.IsMnemonicValid(strings.Join(run[len(run)-n:], " ")) {
				return true
			}
		}
	}
	return false
}
