package main

import (
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"unsafe"
)

// createVolume mounts a new ext4 file system on a loop device as the node's data directory.
func (n *node) createVolume() {
	n.image = n.data + ".img"
	check(os.Mkdir(n.data, 0o700))
	command("mkfs.ext4", "-q", n.image, "1G")
	command("mount", "-o", "loop", n.image, n.data)
}

func (n *node) removeVolume() {
	if n.image != "" {
		_ = syscall.Unmount(n.data, syscall.MNT_DETACH)
		_ = os.Remove(n.image)
	}
}

// cutPower kills the nodes, and discards what their file systems have not written to the device.
func cutPower(nodes ...*node) {
	// EXT4_IOC_SHUTDOWN, with EXT4_GOING_FLAGS_NOLOGFLUSH.
	const shutdown = 0x8004587d
	flags := uint32(2)
	kill(nodes...)
	for _, n := range nodes {
		dir := must(os.Open(n.data))
		_, _, errno := syscall.Syscall(syscall.SYS_IOCTL, dir.Fd(), shutdown, uintptr(unsafe.Pointer(&flags)))
		check(dir.Close())
		if errno != 0 {
			panic(fmt.Sprintf("cannot shut down the file system at %s: %v", n.data, errno))
		}
	}
	for _, n := range nodes {
		check(syscall.Unmount(n.data, 0))
		command("mount", "-o", "loop", n.image, n.data)
	}
}

func command(name string, arguments ...string) {
	if output, err := exec.Command(name, arguments...).CombinedOutput(); err != nil {
		panic(fmt.Sprintf("%s: %v: %s", name, err, output))
	}
}
