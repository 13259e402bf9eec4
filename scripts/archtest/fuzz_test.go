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
	{"crdt", "decodeNode", "FuzzApply", ""},
	{"crdt", "decodeClaim", "FuzzApply", ""},
	{"crdt", "decodeOwner", "FuzzApply", ""},
	{"crdt", "DecodeSpec", "FuzzRecord", ""},
	{"crdt", "decodeSpec", "FuzzApply", ""},
	{"crdt", "readOps", "FuzzApply", ""},
	{"crdt", "decodeSecret", "FuzzApply", ""},
	{"crdt", "DecodeBody", "FuzzApply", ""},
	{"cmd/internal/node/replicas/jobs/runner", "readMessage", "FuzzReadMessage", ""},
	{"internal/schedule", "Parse", "FuzzParse", ""},
	{"crdt/appspec", "readStruct", "FuzzValue", ""},
	{"cmd/internal/protocol/text/advice", "FromSentence", "FuzzFromSentence", ""},
	{"crdt/appspec", "readFallback", "FuzzValue", ""},
	{"crdt/appspec", "readName", "FuzzValue", ""},
	{"crdt/appspec", "readSlot", "FuzzValue", ""},
	{"crdt/appspec", "readGrant", "FuzzValue", ""},
	{"crdt/appspec", "readFence", "FuzzValue", ""},
	{"internal/fence", "parseEntry", "FuzzEgress", ""},
	{"internal/fence", "ParseLifetime", "FuzzEgress", ""},
	{"internal/fence", "ParseEgress", "FuzzEgress", ""},
	{"fogvm/guestwire/sandboxwire", "readEvents", "FuzzAnswer", ""},
	{"cmd/internal/owner/front/e2bserver", "decodeMessage", "FuzzCreate", ""},
	{"internal/domain", "Parse", "FuzzParse", ""},
	{"cmd/internal/node/net/sitedns", "parseOwners", "FuzzOwners", ""},
	{"cmd/internal/protocol/sitepass", "Parse", "FuzzParse", ""},
	{"cmd/internal/node/net/sitelog", "parseSegment", "FuzzEntry", ""},
	{"cmd/internal/node/net/sitelog", "readSegment", "FuzzEntry", ""},
	{"fogvm/confidential/custody", "ReadMessage", "FuzzCall", ""},
	{"fogvm/confidential/custody", "ReadMark", "FuzzCall", ""},
	{"crdt/appspec", "readInt", "FuzzValue", ""},
	{"crdt", "decodeVouch", "FuzzApply", ""},
	{"crdt", "decodeSealed", "FuzzApply", ""},
	{"cmd/internal/protocol/webhook", "Parse", "FuzzParse", ""},
	{"crdt", "decodePublication", "FuzzApply", ""},
	{"crdt/appspec", "readTexts", "FuzzValue", ""},
	{"crdt/appspec", "ReadKeys", "FuzzValue", ""},
	{"crdt/statesync", "decodeGossip", "FuzzGossip", ""},
	{"crdt", "decodeAEFrame", "FuzzAntiEntropy", ""},
	{"crdt/statesync", "readFrames", "FuzzLog", ""},
	{"crdt/statesync", "decodeAgeing", "FuzzAgeing", ""},
	{"crdt/statesync", "decodeOmitted", "FuzzOmitted", ""},
	{"crdt/statesync", "decodeEquivocations", "FuzzEquivocations", ""},
	{"crdt/appspec", "ParseDocID", "", "a fixed length of base32; it accepts only what it would write"},
	{"crdt/statesync", "peekUpTo", "FuzzLog", ""},
	{"crdt/statesync", "peekExtent", "", "hands a small file with a checksum to the CBOR library"},
	{"crdt/statesync", "readSmall", "", "bounds a file, and interprets nothing"},
	{"fogvm/copies/livemove", "Stream.readFrame", "FuzzStream", ""},
	{"fogvm/confidential/keyrelay", "Relay.Serve", "FuzzStream", ""},
	{"fogvm/confidential/keyrelay", "Relay.exchange", "FuzzStream", ""},
	{"fogvm/copies", "readMessage", "FuzzMessages", ""},
	{"fogvm/copies", "readRequest", "FuzzMessages", ""},
	{"fogvm/copies", "readAnswer", "FuzzMessages", ""},
	{"fogvm/copies", "decodeMembership", "FuzzMessages", ""},
	{"crdt/stmt", "Peek", "FuzzVerify", ""},
	{"crdt/stmt", "PeekHint", "FuzzPeekHint", ""},
	{"crdt/stmt", "PeekOperators", "FuzzPeekOperators", ""},
	{"crdt/stmt", "decodeFixed", "FuzzVerify", ""},
	{"crdt/stmt", "ParseTicket", "FuzzTicket", ""},
	{"crdt/stmt", "DecodeHello", "FuzzHello", ""},
	{"crdt/stmt", "ParseKey", "", "a fixed length behind libp2p's own parser"},
	{"crdt/reach", "ParsePort", "FuzzParsePort", ""},
	{"crdt/reach", "parseFormer", "FuzzFormerDomains", ""},
	{"crdt/reach", "parseKey", "", "a fixed length of strict base64"},
	{"crdt/reach", "parseAddr", "", "behind netip's parser"},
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
	{"fogvm/guestwire", "ReadFrame", "FuzzFrames", ""},
	{"fogvm/guestwire", "ReadJSON", "FuzzFrames", ""},
	{"fogvm/guestwire", "ReadNews", "FuzzNews", ""},
	{"fogvm/guestwire", "ReadMeshReport", "FuzzNews", ""},
	{"fogvm/guestwire", "ParseServiceFolders", "FuzzParseServiceFolders", ""},
	{"fogvm/guestwire", "ReadPackFiles", "FuzzReadPackFiles", ""},
	{"fogvm/guest/health", "ReadListeners", "FuzzListeners", ""},
	{"fogvm/guestwire", "DecodeSize", "FuzzPreamble", ""},
	{"fogvm/guestwire", "readPreamble", "FuzzPreamble", ""},
	{"fogvm/guest/health", "parseSocketAddress", "FuzzListeners", ""},
	{"fogvm/guestwire/hostsfile", "parseHosts", "FuzzAddedHosts", ""},
	{"fogvm/guest", "readGateRequest", "FuzzGateRequest", ""},
	{"fogvm/guest", "readServicesWritten", "", "compares the agent's own files with three words"},
	{"fogvm/guest", "readSecretFile", "", "opens a file, and interprets nothing"},
	{"fogvm/guestwire", "ParseHostKey", "", "behind the SSH library's parser"},
	{"fogvm/guest/unitfiles", "ParseDeviceNodes", "", "a file of the guest's own kernel"},
	{"fogvm/guest/unitfiles", "readToolConfig", "", "the guest's own configuration files"},
	{"cmd/internal/node/replicas/reconcile", "readLeaseFrame", "FuzzLeaseFrame", ""},
	{"cmd/internal/node/replicas/reconcile", "readMessage", "FuzzSecretQuestion", ""},
	{"cmd/internal/node/replicas/reconcile", "readRun", "", "a file that formd wrote"},
	{"wg/carrier", "parseGreeting", "FuzzGreeting", ""},
	{"wg/carrier", "readFrame", "FuzzFrame", ""},
	{"wg/carrier", "readAddr", "FuzzGreeting", ""},
	{"wg/carrier", "Bind.ParseEndpoint", "", "the operator's own, behind netip's parser"},
	{"wg/embedded", "parseSegment", "FuzzAnswers", ""},
	{"wg/embedded", "decodePeers", "", "output of the device in this process"},
	{"wg/embedded", "decodeField", "", "as decodePeers"},
	{"cmd/internal/owner/conn/meshagent", "ReadLaunch", "", "bounded JSON from the parent process"},
	{"cmd/internal/owner/conn/meshagent", "readLine", "", "a user's own programs, over a socket of the user's; bounded"},
	{"crdt/seal", "Open", "FuzzOpen", ""},
	{"crdt/seal", "Check", "", "compares a hash; the value follows the salt unencoded"},
	{"fogvm/vmhost", "parseOffer", "FuzzOffer", ""},
	{"fogvm/vmhost/internal/qmp", "Client.Run", "FuzzQMP", ""},
	{"fogvm/vmhost/internal/guestnet", "frameAllowed", "FuzzFrameAllowed", ""},
	{"fogvm/vmhost/internal/guestnet", "readSiteName", "FuzzSiteName", ""},
	{"fogvm/vmhost/internal/guestnet", "parseReverseName", "", "behind the parsers of package dns and of netip"},
	{"fogvm/vmhost/internal/guestnet", "readHost", "FuzzSiteName", ""},
	{"fogvm/vmhost/internal/guestnet", "meshDatagram", "FuzzMeshDatagram", ""},
	{"fogvm/vmhost/internal/guestnet", "readMeshFrame", "FuzzMeshFrame", ""},
	{"fogvm/vmhost/internal/shimwire", "Conn.ReadLine", "", "bounds a line between formd and a shim for encoding/json"},
	{"fogvm/vmhost/internal/limits", "Sharer.readReports", "FuzzReports", ""},
	{"fogvm/confidential/attest", "ParseFirmware", "FuzzFirmware", ""},
	{"fogvm/confidential/attest", "parseSections", "FuzzFirmware", ""},
	{"fogvm/confidential/attest", "parseReport", "FuzzEvidence", ""},
	{"fogvm/confidential/attest", "parseWholeReport", "FuzzEvidence", ""},
	{"fogvm/confidential/attest", "parseCertificate", "FuzzEvidence", ""},
	{"fogvm/confidential/attest/tdx", "parseQuote", "FuzzQuote", ""},
	{"fogvm/confidential/ovmf", "readVolume", "FuzzFirmwareVolumes", ""},
	{"fogvm/vmhost/flowlog", "parseRecord", "FuzzRecord", ""},
	{"cmd/internal/owner/pack/nodebuild", "readFrame", "FuzzReplies", ""},
	{"cmd/internal/owner/pack/nodebuild", "readReply", "FuzzReplies", ""},
	{"cmd/internal/owner/conn/download", "parseSums", "FuzzSums", ""},
	{"cmd/internal/protocol/text/abusereport", "ParseAddress", "FuzzParse", ""},
	{"cmd/internal/protocol/text/abusereport", "ParseTime", "FuzzParse", ""},
	{"internal/durable", "ReadJSON", "", "files that formd and the shim wrote; a VM is validated when it starts"},
	{"fogvm/vmhost/internal/disks", "readVolumesNote", "", "a file that formd wrote, read by durable.ReadJSON"},
	{"fogvm/vmhost/internal/disks", "readCheckpointNote", "", "a file that formd wrote, read by durable.ReadJSON"},
	{"fogvm/vmhost/internal/disks", "readRestoreNote", "", "a file that formd wrote, read by durable.ReadJSON"},
	{"fogvm/vmhost/internal/disks", "readUploadNote", "", "a file that formd wrote, read by durable.ReadJSON"},
	{"fogvm/vmhost/internal/disks", "readDamage", "", "a file that formd wrote, read by durable.ReadJSON"},
	{"fogvm/vmhost/internal/disks", "readPart", "", "measures files that formd wrote"},
	{"fogvm/vmhost/internal/disks", "mirrorConn.Receive", "FuzzMirror", ""},
	{"internal/durable", "ReadJSONIfExists", "", "as ReadJSON"},
	{"internal/durable", "ReadDirIfExists", "", "lists a folder"},
	{"fogvm/build", "parseIgnore", "FuzzIgnore", ""},
	{"fogvm/build", "parseDockerIgnore", "FuzzIgnore", ""},
	{"fogvm/build", "decodeLeniently", "", "behind package textfile"},
	{"fogvm/build", "readAccounts", "FuzzAccounts", ""},
	{"fogvm/build", "readLower", "", "opens a file of a layer, and interprets nothing"},
	{"fogvm/build", "readLowers", "", "as readLower"},
	{"fogvm/build", "readRegularFile", "", "opens a file of the image, and interprets nothing"},
	{"fogvm/vmhost/internal/disks", "decodeLabel", "", "behind encoding/json, and bounded by disklog"},
	{"fogvm/vmhost/internal/logged", "readMessage", "", "bounds a message between formd and its shim for encoding/json"},
	{"fogvm/vmhost/internal/nbd", "parseContextQueries", "FuzzServe", ""},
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
	{"fogvm/build/lockfile", "Parse", "FuzzParse", ""},
	{"fogvm/build/squashfs", "Walk", "FuzzWalk", ""},
	{"cmd/internal/owner/pack/sbom", "parseDpkgStatus", "FuzzDatabases", ""},
	{"cmd/internal/owner/pack/sbom", "parseApkDatabase", "FuzzDatabases", ""},
	{"cmd/internal/owner/pack/sbom", "parseOSRelease", "FuzzDatabases", ""},
	{"cmd/internal/owner/pack/sbom", "readLayer", "", "behind squashfs.Walk"},
	{"store/formfile", "Parse", "FuzzParse", ""},
	{"store/formfile", "ParseOn", "FuzzParse", ""},
	{"store/formfile", "parseDuration", "FuzzParse", ""},
	{"store/formfile", "parseBool", "FuzzParse", ""},
	{"cmd/internal/protocol/chain", "Decode", "FuzzCheck", ""},
	{"cmd/internal/protocol/config", "Parse", "FuzzParse", ""},
	{"cmd/internal/protocol/config", "ParseShare", "FuzzParseShare", ""},
	{"cmd/internal/protocol/config", "ParseSize", "FuzzParse", ""},
	{"cmd/internal/protocol/config", "ParseDuration", "FuzzParse", ""},
	{"cmd/internal/protocol/config", "ParseAccept", "", "the operator's own settings"},
	{"cmd/internal/protocol/config", "ParseBackupNetworks", "", "as ParseAccept"},
	{"crdt/nodelabel", "Parse", "", "as ParseAccept"},
	{"cmd/internal/protocol/config", "ParseProxies", "", "as ParseAccept"},
	{"cmd/internal/protocol/config", "parseNetwork", "", "as ParseAccept"},
	{"crdt/nodelabel", "ParsePorts", "", "as ParseAccept"},
	{"internal/sitelink", "ReadMessage", "FuzzMessage", ""},
	{"cmd/internal/owner/pack/verify/recorded", "splitCertificates", "FuzzCertificates", ""},
	{"wg/ingress", "peekHello", "", "behind the standard library's TLS server"},
	{"wg/ingress", "parseHop", "FuzzForwardedFor", ""},
	{"wg/ingress", "ReadDatagram", "FuzzDatagrams", ""},
	{"wg/ingress", "parseAuthority", "", "files that this machine wrote, behind the standard library's parsers"},
	{"cmd/internal/node/net/routes", "ParseReplicaID", "", "output of ReplicaID in the same process"},
	{"cmd/internal/protocol/siteurls", "parsePort", "", "behind strconv's parser"},
	{"cmd/internal/protocol/backups/series", "decodeIndex", "FuzzIndex", ""},
	{"cmd/internal/protocol/backups/series", "decodePage", "FuzzPage", ""},
	{"cmd/internal/protocol/backups/series", "ParseKeep", "FuzzKeep", ""},
	{"cmd/internal/protocol/backups/backup", "ParseSchedule", "FuzzSchedule", ""},
	{"cmd/internal/protocol/backups/backup", "DecodeManifest", "", "behind the standard library's JSON parser"},
	{"cmd/internal/protocol/receipt", "Decode", "FuzzDecode", ""},
	{"cmd/internal/owner/fleet/usage/report", "Recheck", "FuzzRecheck", ""},
	{"cmd/internal/owner/fleet/usage/report", "ParseBound", "", "the user's own flag, behind the standard library's parsers"},
	{"cmd/internal/protocol/gateway", "parseURL", "FuzzParseURL", ""},
	{"cmd/internal/owner/fleet/rootshell", "ParseTarget", "FuzzParseTarget", ""},
	{"cmd/internal/owner/fleet/servers", "parseFacts", "FuzzFacts", ""},
	{"cmd/internal/owner/fleet/servers", "describeNode", "FuzzFacts", ""},
	{"cmd/internal/protocol/keystore", "decodeKey", "FuzzDecode", ""},
	{"cmd/internal/owner/conn/kit", "Parse", "FuzzParse", ""},
	{"cmd/internal/owner/conn/kit", "ParseAuthorizedKey", "", "the user's own key files, behind the SSH library's parser"},
	{"cmd/internal/protocol/api", "decodeBody", "FuzzBody", ""},
	{"cmd/internal/protocol/api", "ReadHeader", "FuzzReadHeader", ""},
	{"cmd/internal/protocol/api", "readEvents", "FuzzReadEvents", ""},
	{"cmd/internal/protocol/text/settings", "Decode", "FuzzDecode", ""},
	{"fogvm/copies/disklog", "readFrame", "FuzzFollow", ""},
	{"fogvm/copies/disklog", "sender.receive", "FuzzFeed", ""},
	{"fogvm/copies/disklog", "ReadFile", "", "opens a file, and interprets nothing"},
	{"fogvm/copies/disklog", "peekMeta", "", "repeats loadMeta, and interprets nothing"},
	{"internal/textfile", "Read", "FuzzRead", ""},
	{"internal/textfile", "Decode", "FuzzRead", ""},
	{"fogvm/guestwire/tmpfiles", "Parse", "FuzzParse", ""},
	{"fogvm/guestwire/tmpfiles", "parseLine", "FuzzParse", ""},
	{"fogvm/guestwire/tmpfiles", "parseMode", "FuzzParse", ""},
	{"fogvm/guestwire/tmpfiles", "readFile", "", "opens a file, and interprets nothing"},
	{"fogvm/guestwire/tmpfiles", "parseService", "FuzzParseService", ""},
	{"fogvm/guestwire/tmpfiles", "parseOwner", "FuzzParse", ""},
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
