package ovmf

// The files that Harden insists on.
const (
	bootManager  = "6d33944a-ec75-4855-a54d-809c75241f6c"
	pciBus       = "93b80004-9fb3-11d4-9a3a-0090273fc14d"
	kernelLoader = "806040ca-dad9-4978-a3b4-2d2ab0c8a48f"
)

// keptFiles are all that stays in the volume of drivers. There is no application, and no driver for a disk,
// a file system, a keyboard or flash memory, so the host can supply neither a program nor a variable.
var keptFiles = map[string]string{
	bootManager:  "BdsDxe",
	pciBus:       "PciBusDxe",
	kernelLoader: "QemuKernelLoaderFsDxe",

	"fc510ee7-ffdc-11d4-bd41-0080c73c8881": "the list of first drivers",
	"d6a2cb7f-6a18-4e2f-b43b-9920a733700a": "DxeCore",
	"d93ce3d8-a7eb-4730-8c8e-cc466a9ecc3c": "ReportStatusCodeRouterRuntimeDxe",
	"6c2004ef-4e0e-4be4-b14c-340eb4aa5891": "StatusCodeHandlerRuntimeDxe",
	"80cf7257-87ab-47f9-a3fe-d50b76d89541": "PcdDxe",
	"b601f8c4-43b7-4784-95b1-f4226cb40cee": "RuntimeDxe",
	"f80697e9-7fd6-4665-8646-88e33ef71dfc": "SecurityStubDxe",
	"a19b1fe7-c1bc-49f8-875f-54a5d542443f": "CpuIo2Dxe",
	"1a1e4886-9517-440e-9fde-3be44cee2136": "CpuDxe",
	"52fe8196-f9de-4d07-b22f-51f77a0e7c41": "LocalApicTimerDxe",
	"f6697ac4-a776-4ee1-b643-1feff2b615bb": "IncompatiblePciDeviceSupportDxe",
	"11a6edf6-a9be-426d-a6cc-b22fe51d9224": "PciHotPlugInitDxe",
	"128fb770-5e79-4176-9e51-9bb268a17dd1": "PciHostBridgeDxe",
	"4b28e4c7-ff36-4e10-93cf-a82159e777c5": "ResetSystemRuntimeDxe",
	"c8339973-a563-4561-b858-d8476f9defc4": "Metronome",
	"378d7b65-8da9-4773-b6e4-a47826a833e1": "PcRtc",
	"f099d67f-71ae-4c36-b2a3-dceb0eb2b7d8": "WatchdogTimer",
	"ad608272-d07f-4964-801e-7bd3b7888652": "MonotonicCounterRuntimeDxe",
	"42857f0a-13f2-4b21-8a23-53d3f714b840": "CapsuleRuntimeDxe",
	"51ccf399-4fdf-4e55-a45b-e123f84d456a": "ConPlatformDxe",
	"408edcec-cf6d-477c-a5a8-b4844e3de281": "ConSplitterDxe",
	"9b680fce-ad6b-4f3a-b60b-f59899003443": "DevicePathDxe",
	"cd3bafb6-50fb-4fe8-8e4e-ab74d2c1a600": "EnglishDxe",
	"348c4d62-bfbd-4882-9ece-c80bb1c4783b": "HiiDatabase",
	"f9d88642-0737-49bc-81b5-6889cd57d9ea": "SmbiosDxe",
	"4110465d-5ff3-4f4b-b580-24ed0d06747a": "SmbiosPlatformDxe",
	"9622e42c-8e38-4a08-9e8f-54f784652f6b": "AcpiTableDxe",
	"17985e6f-e778-4d94-aefa-c5dd2b77e186": "QemuFwCfgAcpiPlatform",
	"bdce85bb-fbaa-4f4e-9264-501a2c249581": "S3SaveStateDxe",
	"fa20568b-548b-4b2b-81ef-1ba08d4a3cec": "BootScriptExecutorDxe",
	"6e2b9619-8810-4e9d-a177-d432bb9abeda": "SecretDxe",
	"2ec9da37-ee35-4de9-86c5-6d9a81dc38a7": "AmdSevDxe",
	"8657015b-ea43-440d-949a-af3be365c0fc": "IoMmuDxe",
	"22dc2b60-fe40-42ac-b01f-3ab1fad9aad8": "EmuVariableFvbRuntimeDxe",
	"fe5cea76-4f72-49e8-986f-2cd899dffe5d": "FaultTolerantWriteDxe",
	"cbd2e4d5-7068-4ff5-b462-9822b4ad8d60": "VariableRuntimeDxe",
	"b981a835-6ee8-4f4c-ae0b-210aa0bfbf01": "RngDxe",
}

// A door is a constant by which a driver that must stay finds a program that nobody has measured.
type door struct{ file, name, constant string }

// closed has 0xFF as its second byte. In a path that makes a character above 0xFF, which is in no name that
// the host can give to a file.
func (d door) closed() string { return d.constant[:1] + "\xff" + d.constant[2:] }

var doors = []door{
	// The loader offers each fw_cfg file below etc/boot, but checks only kernel, initrd and cmdline.
	{bootManager, "the file shim", wide("shim")},
	{bootManager, "the default boot file", wide(`\EFI\BOOT\BOOTX64.EFI`)},
	// Under another GUID than that of EFI_LOAD_FILE2_PROTOCOL, nothing can read a program from a card's ROM.
	{pciBus, "option ROMs", "\xc1\xc0\x06\x40\xb3\xfc\x3e\x40\x99\x6d\x4a\x6c\x87\x24\xe0\x6d"},
}

// wide returns ASCII text as a string of UEFI.
func wide(text string) (out string) {
	for _, c := range text + "\x00" {
		out += string(c) + "\x00"
	}
	return out
}
