package archtest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// decoders lists the functions that parse bytes from peers, guests or the disk. Each row names the
// fuzz target that reaches the function, or the reason why it needs none.
var decoders = []struct{ dir, fn, fuzz, reason string }{
	{"crdt/internal/state", "decodeNode", "FuzzApply", ""},
	{"crdt/internal/state", "decodeClaim", "FuzzApply", ""},
	{"crdt/internal/state", "decodeOwner", "FuzzApply", ""},
	{"crdt/internal/state", "DecodeSpec", "FuzzRecord", ""},
	{"crdt/internal/state", "decodeSpec", "FuzzApply", ""},
	{"crdt/internal/state", "readOps", "FuzzApply", ""},
	{"crdt/internal/state", "decodeSecret", "FuzzApply", ""},
	{"crdt/internal/state", "DecodeBody", "FuzzApply", ""},
	{"internal/node/jobs/runner", "readMessage", "FuzzReadMessage", ""},
	{"internal/protocol/schedule", "Parse", "FuzzParse", ""},
	{"crdt/internal/state", "readStruct", "FuzzApply", ""},
	{"internal/text/advice", "FromSentence", "FuzzFromSentence", ""},
	{"crdt/internal/state", "readGrant", "FuzzApply", ""},
	{"crdt/internal/state", "readFence", "FuzzApply", ""},
	{"internal/protocol/fence", "parseEntry", "FuzzEgress", ""},
	{"internal/protocol/fence", "ParseLifetime", "FuzzEgress", ""},
	{"internal/protocol/fence", "ParseEgress", "FuzzEgress", ""},
	{"internal/protocol/sandboxwire", "readEvents", "FuzzAnswer", ""},
	{"internal/owner/e2bserver", "decodeMessage", "FuzzCreate", ""},
	{"internal/protocol/domain", "Parse", "FuzzParse", ""},
	{"internal/node/sitedns", "parseOwners", "FuzzOwners", ""},
	{"internal/protocol/sitepass", "Parse", "FuzzParse", ""},
	{"internal/node/sitelog", "parseSegment", "FuzzEntry", ""},
	{"internal/node/sitelog", "readSegment", "FuzzEntry", ""},
	{"internal/confidential/custody", "ReadMessage", "FuzzCall", ""},
	{"internal/confidential/custody", "ReadMark", "FuzzCall", ""},
	{"crdt/internal/state", "readInt", "FuzzApply", ""},
	{"crdt/internal/state", "decodeVouch", "FuzzApply", ""},
	{"crdt/internal/state", "decodeSealed", "FuzzApply", ""},
	{"internal/protocol/webhook", "Parse", "FuzzParse", ""},
	{"crdt/internal/state", "decodePublication", "FuzzApply", ""},
	{"crdt/internal/state", "readTexts", "FuzzApply", ""},
	{"crdt/internal/state", "readKeys", "FuzzApply", ""},
	{"crdt/internal/statesync", "decodeGossip", "FuzzGossip", ""},
	{"crdt/internal/state", "decodeAEFrame", "FuzzAntiEntropy", ""},
	{"crdt/internal/statesync", "readFrames", "FuzzLog", ""},
	{"crdt/internal/statesync", "decodeAgeing", "FuzzAgeing", ""},
	{"crdt/internal/statesync", "decodeOmitted", "FuzzOmitted", ""},
	{"crdt/internal/statesync", "decodeEquivocations", "FuzzEquivocations", ""},
	{"crdt/internal/state", "ParseDocID", "", "a fixed length of base32; it accepts only what it would write"},
	{"crdt/internal/statesync", "peekUpTo", "FuzzLog", ""},
	{"crdt/internal/statesync", "peekExtent", "", "hands a small file with a checksum to the CBOR library"},
	{"crdt/internal/statesync", "readSmall", "", "bounds a file, and interprets nothing"},
	{"internal/replication/livemove", "Stream.readFrame", "FuzzStream", ""},
	{"internal/confidential/keyrelay", "Relay.Serve", "FuzzStream", ""},
	{"internal/confidential/keyrelay", "Relay.exchange", "FuzzStream", ""},
	{"internal/replication/copies", "readMessage", "FuzzMessages", ""},
	{"internal/replication/copies", "readRequest", "FuzzMessages", ""},
	{"internal/replication/copies", "readAnswer", "FuzzMessages", ""},
	{"internal/replication/copies", "decodeMembership", "FuzzMessages", ""},
	{"crdt/stmt", "Peek", "FuzzVerify", ""},
	{"crdt/stmt", "PeekHint", "FuzzPeekHint", ""},
	{"crdt/stmt", "PeekOperators", "FuzzPeekOperators", ""},
	{"crdt/stmt", "decodeFixed", "FuzzVerify", ""},
	{"crdt/stmt", "ParseTicket", "FuzzTicket", ""},
	{"crdt/stmt", "DecodeHello", "FuzzHello", ""},
	{"crdt/stmt", "ParseKey", "", "a fixed length behind libp2p's own parser"},
	{"crdt/policy", "ParsePort", "FuzzParsePort", ""},
	{"crdt/policy", "parseFormer", "FuzzFormerDomains", ""},
	{"crdt/policy", "parseKey", "", "a fixed length of strict base64"},
	{"crdt/policy", "parseAddr", "", "behind netip's parser"},
	{"crdt/names", "Parse", "FuzzParse", ""},
	{"crdt/names", "ParseLabel", "FuzzParse", ""},
	{"p2p", "readHello", "FuzzHello", ""},
	{"p2p", "readVerdict", "FuzzHello", ""},
	{"p2p", "readProof", "FuzzHello", ""},
	{"p2p", "parseListen", "", "the operator's own flag"},
	{"p2p/exchange", "readRequest", "FuzzReadRequest", ""},
	{"p2p/exchange", "decodeRead", "FuzzDecodeRequests", ""},
	{"p2p/exchange", "decodeEntries", "FuzzDecodeRequests", ""},
	{"p2p/exchange", "decodeHave", "FuzzDecodeHave", ""},
	{"p2p/exchange", "readOther", "FuzzDecodeHave", ""},
	{"store", "decodeNode", "FuzzDecodeRoot", ""},
	{"store", "decodeRoot", "FuzzDecodeRoot", ""},
	{"store", "ReadRoot", "FuzzDecodeRoot", ""},
	{"store", "decodeIPFSRoot", "FuzzReadIPFSRoot", ""},
	{"store", "ReadIPFSRoot", "FuzzReadIPFSRoot", ""},
	{"store", "parseInterior", "FuzzInterior", ""},
	{"store", "readCAR", "FuzzImport", ""},
	{"store", "decodeLocation", "", "two numbers of the store's own index, whose length its callers check"},
	{"store", "readAt", "", "copies bytes of a verified file"},
	{"internal/protocol/guestwire", "ReadFrame", "FuzzFrames", ""},
	{"internal/protocol/guestwire", "ReadJSON", "FuzzFrames", ""},
	{"internal/protocol/guestwire", "ReadNews", "FuzzNews", ""},
	{"internal/protocol/guestwire", "ReadMeshReport", "FuzzNews", ""},
	{"internal/protocol/guestwire", "ParseServiceFolders", "FuzzParseServiceFolders", ""},
	{"internal/protocol/guestwire", "ReadPackFiles", "FuzzReadPackFiles", ""},
	{"internal/guest/health", "ReadListeners", "FuzzListeners", ""},
	{"internal/protocol/guestwire", "DecodeSize", "FuzzPreamble", ""},
	{"internal/protocol/guestwire", "readPreamble", "FuzzPreamble", ""},
	{"internal/guest/health", "parseSocketAddress", "FuzzListeners", ""},
	{"internal/guest/hostsfile", "parseHosts", "FuzzAddedHosts", ""},
	{"fogvm/guest", "ReadFrame", "", "calls the one in guestwire"},
	{"fogvm/guest", "ReadNews", "", "calls the one in guestwire"},
	{"fogvm/guest", "ReadMeshReport", "", "calls the one in guestwire"},
	{"fogvm/guest", "readGateRequest", "FuzzGateRequest", ""},
	{"fogvm/guest", "readServicesWritten", "", "compares the agent's own files with three words"},
	{"fogvm/guest", "readSecretFile", "", "opens a file, and interprets nothing"},
	{"internal/protocol/guestwire", "ParseHostKey", "", "behind the SSH library's parser"},
	{"internal/guest/unitfiles", "ParseDeviceNodes", "", "a file of the guest's own kernel"},
	{"internal/guest/unitfiles", "readToolConfig", "", "the guest's own configuration files"},
	{"fogvm/reconcile", "readLeaseFrame", "FuzzLeaseFrame", ""},
	{"fogvm/reconcile", "readMessage", "FuzzSecretQuestion", ""},
	{"fogvm/reconcile", "readRun", "", "a file that formd wrote"},
	{"wg/carrier", "parseGreeting", "FuzzGreeting", ""},
	{"wg/carrier", "readFrame", "FuzzFrame", ""},
	{"wg/carrier", "readAddr", "FuzzGreeting", ""},
	{"wg/carrier", "Bind.ParseEndpoint", "", "the operator's own, behind netip's parser"},
	{"wg/embedded", "parseSegment", "FuzzAnswers", ""},
	{"wg/embedded", "decodePeers", "", "output of the device in this process"},
	{"wg/embedded", "decodeField", "", "as decodePeers"},
	{"internal/owner/agent", "ReadLaunch", "", "bounded JSON from the parent process"},
	{"internal/owner/agent", "readLine", "", "a user's own programs, over a socket of the user's; bounded"},
	{"crdt/seal", "Open", "FuzzOpen", ""},
	{"crdt/seal", "Check", "", "compares a hash; the value follows the salt unencoded"},
	{"fogvm", "parseOffer", "FuzzOffer", ""},
	{"fogvm/internal/qmp", "Client.Run", "FuzzQMP", ""},
	{"fogvm/internal/guestnet", "frameAllowed", "FuzzFrameAllowed", ""},
	{"fogvm/internal/guestnet", "readSiteName", "FuzzSiteName", ""},
	{"fogvm/internal/guestnet", "parseReverseName", "", "behind the parsers of package dns and of netip"},
	{"fogvm/internal/guestnet", "readHost", "FuzzSiteName", ""},
	{"fogvm/internal/guestnet", "meshDatagram", "FuzzMeshDatagram", ""},
	{"fogvm/internal/guestnet", "readMeshFrame", "FuzzMeshFrame", ""},
	{"fogvm/internal/shimwire", "Conn.ReadLine", "", "bounds a line between formd and a shim for encoding/json"},
	{"fogvm/internal/limits", "Sharer.readReports", "FuzzReports", ""},
	{"internal/confidential/attest", "ParseFirmware", "FuzzFirmware", ""},
	{"internal/confidential/attest", "parseSections", "FuzzFirmware", ""},
	{"internal/confidential/attest", "parseReport", "FuzzEvidence", ""},
	{"internal/confidential/attest", "parseWholeReport", "FuzzEvidence", ""},
	{"internal/confidential/attest", "parseCertificate", "FuzzEvidence", ""},
	{"internal/confidential/attest/tdx", "parseQuote", "FuzzQuote", ""},
	{"internal/confidential/ovmf", "readVolume", "FuzzFirmwareVolumes", ""},
	{"internal/node/flowlog", "parseRecord", "FuzzRecord", ""},
	{"internal/packing/nodebuild", "readFrame", "FuzzReplies", ""},
	{"internal/packing/nodebuild", "readReply", "FuzzReplies", ""},
	{"internal/owner/download", "parseSums", "FuzzSums", ""},
	{"internal/text/abusereport", "ParseAddress", "FuzzParse", ""},
	{"internal/text/abusereport", "ParseTime", "FuzzParse", ""},
	{"fogvm/internal/durable", "ReadJSON", "", "files that formd and the shim wrote; a VM is validated when it starts"},
	{"fogvm/internal/disks", "readVolumesNote", "", "a file that formd wrote, read by durable.ReadJSON"},
	{"fogvm/internal/disks", "readCheckpointNote", "", "a file that formd wrote, read by durable.ReadJSON"},
	{"fogvm/internal/disks", "readRestoreNote", "", "a file that formd wrote, read by durable.ReadJSON"},
	{"fogvm/internal/disks", "readUploadNote", "", "a file that formd wrote, read by durable.ReadJSON"},
	{"fogvm/internal/disks", "readDamage", "", "a file that formd wrote, read by durable.ReadJSON"},
	{"fogvm/internal/disks", "readPart", "", "measures files that formd wrote"},
	{"fogvm/internal/disks", "mirrorConn.Receive", "FuzzMirror", ""},
	{"fogvm/internal/durable", "ReadJSONIfExists", "", "as ReadJSON"},
	{"fogvm/internal/durable", "ReadDirIfExists", "", "lists a folder"},
	{"fogvm/build", "parseIgnore", "FuzzIgnore", ""},
	{"fogvm/build", "parseDockerIgnore", "FuzzIgnore", ""},
	{"fogvm/build", "readAccounts", "FuzzAccounts", ""},
	{"fogvm/build", "readLower", "", "opens a file of a layer, and interprets nothing"},
	{"fogvm/build", "readLowers", "", "as readLower"},
	{"fogvm/build", "readRegularFile", "", "opens a file of the image, and interprets nothing"},
	{"fogvm/internal/disks", "decodeLabel", "", "behind encoding/json, and bounded by disklog"},
	{"fogvm/internal/logged", "readMessage", "", "bounds a message between formd and its shim for encoding/json"},
	{"fogvm/internal/nbd", "parseContextQueries", "FuzzServe", ""},
	{"fogvm/build", "readXattrs", "", "asks the kernel"},
	{"fogvm/build", "readCapabilities", "", "asks the kernel"},
	{"fogvm/build", "readStep", "", "the cache that this builder wrote"},
	{"fogvm/build", "readArchive", "", "hands a file to the decompressors of libraries, in the sandbox"},
	{"fogvm/build", "readIgnoreFile", "", "bounds a file, and interprets nothing"},
	{"fogvm/build", "readImageFile", "", "bounds a file, and interprets nothing"},
	{"fogvm/build", "readAccountFiles", "", "as readImageFile"},
	{"fogvm/build", "readHead", "", "bounds a file, and interprets nothing"},
	{"fogvm/build", "readDirNoFollow", "", "lists a folder"},
	{"fogvm/build", "parseDownloads", "FuzzDownloads", ""},
	{"fogvm/build", "extractKept", "FuzzKept", ""},
	{"internal/packing/lockfile", "Parse", "FuzzParse", ""},
	{"internal/packing/squashfs", "Walk", "FuzzWalk", ""},
	{"internal/packing/sbom", "parseDpkgStatus", "FuzzDatabases", ""},
	{"internal/packing/sbom", "parseApkDatabase", "FuzzDatabases", ""},
	{"internal/packing/sbom", "parseOSRelease", "FuzzDatabases", ""},
	{"internal/packing/sbom", "readLayer", "", "behind squashfs.Walk"},
	{"store/formfile", "Parse", "FuzzParse", ""},
	{"store/formfile", "ParseOn", "FuzzParse", ""},
	{"store/formfile", "parseDuration", "FuzzParse", ""},
	{"store/formfile", "parseBool", "FuzzParse", ""},
	{"internal/confidential/chain", "Decode", "FuzzCheck", ""},
	{"internal/node/config", "Parse", "FuzzParse", ""},
	{"internal/node/config", "ParseShare", "FuzzParseShare", ""},
	{"internal/node/config", "ParseSize", "FuzzParse", ""},
	{"internal/node/config", "ParseDuration", "FuzzParse", ""},
	{"internal/node/config", "ParseAccept", "", "the operator's own settings"},
	{"internal/node/config", "ParseBackupNetworks", "", "as ParseAccept"},
	{"internal/protocol/nodelabel", "Parse", "", "as ParseAccept"},
	{"internal/node/config", "ParseProxies", "", "as ParseAccept"},
	{"internal/node/config", "parseNetwork", "", "as ParseAccept"},
	{"internal/protocol/nodelabel", "ParsePorts", "", "as ParseAccept"},
	{"internal/protocol/sitelink", "ReadMessage", "FuzzMessage", ""},
	{"internal/owner/verify/recorded", "splitCertificates", "FuzzCertificates", ""},
	{"wg/ingress", "peekHello", "", "behind the standard library's TLS server"},
	{"wg/ingress", "parseHop", "FuzzForwardedFor", ""},
	{"wg/ingress", "ReadDatagram", "FuzzDatagrams", ""},
	{"wg/ingress", "parseAuthority", "", "files that this machine wrote, behind the standard library's parsers"},
	{"internal/node/routes", "ParseReplicaID", "", "output of ReplicaID in the same process"},
	{"internal/protocol/siteurls", "parsePort", "", "behind strconv's parser"},
	{"internal/backups/series", "decodeIndex", "FuzzIndex", ""},
	{"internal/backups/series", "decodePage", "FuzzPage", ""},
	{"internal/backups/series", "ParseKeep", "FuzzKeep", ""},
	{"internal/backups/backup", "ParseSchedule", "FuzzSchedule", ""},
	{"internal/backups/backup", "DecodeManifest", "", "behind the standard library's JSON parser"},
	{"internal/protocol/receipt", "Decode", "FuzzDecode", ""},
	{"internal/owner/usage/report", "Recheck", "FuzzRecheck", ""},
	{"internal/owner/usage/report", "ParseBound", "", "the user's own flag, behind the standard library's parsers"},
	{"internal/protocol/gateway", "parseURL", "FuzzParseURL", ""},
	{"internal/owner/rootshell", "ParseTarget", "FuzzParseTarget", ""},
	{"internal/owner/servers", "parseFacts", "FuzzFacts", ""},
	{"internal/owner/servers", "describeNode", "FuzzFacts", ""},
	{"internal/protocol/keystore", "decodeKey", "FuzzDecode", ""},
	{"internal/owner/kit", "Parse", "FuzzParse", ""},
	{"internal/owner/kit", "ParseAuthorizedKey", "", "the user's own key files, behind the SSH library's parser"},
	{"internal/protocol/api", "decodeBody", "FuzzBody", ""},
	{"internal/protocol/api", "ReadHeader", "FuzzReadHeader", ""},
	{"internal/protocol/api", "readEvents", "FuzzReadEvents", ""},
	{"internal/text/settings", "Decode", "FuzzDecode", ""},
	{"internal/text/settings", "parseBool", "FuzzDecode", ""},
	{"internal/replication/disklog", "readFrame", "FuzzFollow", ""},
	{"internal/replication/disklog", "sender.receive", "FuzzFeed", ""},
	{"internal/replication/disklog", "ReadFile", "", "opens a file, and interprets nothing"},
	{"internal/replication/disklog", "peekMeta", "", "repeats loadMeta, and interprets nothing"},
	{"internal/text/textfile", "Read", "FuzzRead", ""},
	{"internal/text/textfile", "Decode", "FuzzRead", ""},
	{"internal/guest/tmpfiles", "Parse", "FuzzParse", ""},
	{"internal/guest/tmpfiles", "parseLine", "FuzzParse", ""},
	{"internal/guest/tmpfiles", "parseMode", "FuzzParse", ""},
	{"internal/guest/tmpfiles", "readFile", "", "opens a file, and interprets nothing"},
	{"internal/guest/tmpfiles", "parseService", "FuzzParseService", ""},
	{"internal/guest/tmpfiles", "parseOwner", "FuzzParse", ""},
	{"sim/record", "Read", "FuzzRead", ""},
	{"sim/record", "decodeStrictly", "FuzzRead", ""},
}

// decoding matches the names of functions that parse bytes.
var decoding = regexp.MustCompile(`^([Dd]ecode|[Pp]arse|[Rr]ead|[Pp]eek)([A-Z]|$)`)

// takesInput reports whether a function receives bytes: a slice, a string, a reader or a statement.
func takesInput(f *ast.FuncDecl) bool {
	for _, p := range f.Type.Params.List {
		switch t := p.Type.(type) {
		case *ast.ArrayType:
			if id, ok := t.Elt.(*ast.Ident); ok && id.Name == "byte" {
				return true
			}
		case *ast.Ident:
			if t.Name == "string" {
				return true
			}
		case *ast.SelectorExpr:
			if strings.HasSuffix(t.Sel.Name, "Reader") || t.Sel.Name == "Conn" {
				return true
			}
		case *ast.StarExpr:
			if s, ok := t.X.(*ast.SelectorExpr); ok && (strings.HasSuffix(s.Sel.Name, "Reader") || s.Sel.Name == "Statement") {
				return true
			}
		}
	}
	return false
}

func TestDecodersAreFuzzed(t *testing.T) {
	dirs := map[string]bool{}
	for _, d := range decoders {
		dirs[d.dir] = true
		if (d.fuzz == "") == (d.reason == "") {
			t.Errorf("%s.%s: give either a fuzz target or a reason", d.dir, d.fn)
		}
	}
	for dir := range dirs {
		funcs, all, targets := functions(t, filepath.Join("../..", dir))
		for fn := range funcs {
			if !slices.ContainsFunc(decoders, func(d struct{ dir, fn, fuzz, reason string }) bool { return d.dir == dir && d.fn == fn }) {
				t.Errorf("%s.%s parses input and is not in the table: add it, with a fuzz target or a reason", dir, fn)
			}
		}
		for _, d := range decoders {
			if d.dir != dir {
				continue
			}
			if !all[d.fn] {
				t.Errorf("%s.%s is in the table, but does not exist", dir, d.fn)
			}
			if d.fuzz != "" && !targets[d.fuzz] {
				t.Errorf("%s.%s: the fuzz target %s does not exist", dir, d.fn, d.fuzz)
			}
		}
	}
}

func TestFuzzTargetsHaveCorpora(t *testing.T) {
	seen := map[string]bool{}
	for _, d := range decoders {
		dir := filepath.Join("../..", d.dir, "testdata/fuzz", d.fuzz)
		if d.fuzz == "" || seen[dir] {
			continue
		}
		seen[dir] = true
		if corpus, err := filepath.Glob(filepath.Join(dir, "*")); err != nil || len(corpus) == 0 {
			t.Errorf("%s: %s has no corpus: run scripts/fuzz.sh, and keep its findings in testdata/fuzz", d.dir, d.fuzz)
		}
	}
}

// functions returns the decoders, all functions and methods, and the fuzz targets in a folder.
func functions(t *testing.T, dir string) (decoders, all, targets map[string]bool) {
	t.Helper()
	decoders, all, targets = map[string]bool{}, map[string]bool{}, map[string]bool{}
	files, err := filepath.Glob(filepath.Join(dir, "*.go"))
	if err != nil || len(files) == 0 {
		t.Fatal(dir, err, fs.ErrNotExist)
	}
	for _, file := range files {
		f, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for _, decl := range f.Decls {
			fn, ok := decl.(*ast.FuncDecl)
			if !ok {
				continue
			}
			switch {
			case strings.HasSuffix(file, "_test.go"):
				if strings.HasPrefix(fn.Name.Name, "Fuzz") {
					targets[fn.Name.Name] = true
				}
				continue
			case fn.Recv != nil:
				all[receiver(fn)+"."+fn.Name.Name] = true
				continue
			}
			all[fn.Name.Name] = true
			switch {
			case decoding.MatchString(fn.Name.Name) && takesInput(fn):
				decoders[fn.Name.Name] = true
			}
		}
	}
	return decoders, all, targets
}

// receiver returns the name of a method's type.
func receiver(fn *ast.FuncDecl) string {
	t := fn.Recv.List[0].Type
	if p, ok := t.(*ast.StarExpr); ok {
		t = p.X
	}
	if id, ok := t.(*ast.Ident); ok {
		return id.Name
	}
	return ""
}
