# Helpers sourced by the libvirt scripts. Unpacks Debian's libvirt and QEMU, with the libraries that are missing on
# this machine, and runs libvirtd on a simulated host with a diskless VM named `vm`. See hosts.sh.
packages=(libvirt0=9.0.0-4+deb12u2 libvirt-daemon=9.0.0-4+deb12u2 libvirt-daemon-driver-qemu=9.0.0-4+deb12u2
  libvirt-clients=9.0.0-4+deb12u2 qemu-system-x86=1:7.2+dfsg-7+deb12u18+b3 qemu-system-common=1:7.2+dfsg-7+deb12u18+b3
  qemu-system-data=1:7.2+dfsg-7+deb12u18 seabios=1.16.2-1)
for name in $(apt-get -s --no-install-recommends install "${packages[@]}" | awk '$1 == "Inst" { print $2 }'); do
  [[ " ${packages[*]}" == *" $name="* ]] || packages+=("$name")
done
. ./hosts.sh
export LIBVIRT_DEFAULT_URI=qemu:///system

start_libvirtd() {
  enter 1 libvirtd >>"$folder/libvirtd.log" 2>&1 &
  libvirtd=$!
  daemons+=("$libvirtd")
  wait_for 60 on 1 virsh list
}
restart_libvirtd() { kill "$libvirtd" && wait "$libvirtd" && start_libvirtd; }
quietly() { on 1 virsh "$@" >/dev/null; }
state() { on 1 virsh -q domstate --reason vm; }

host 1
mkdir "$folder/upper" "$folder/work"
on 1 sh -ec "
  mount -t overlay none -o lowerdir=$folder/root/usr:/usr /usr # libvirt and QEMU find their files by absolute paths
  mount -t overlay none -o lowerdir=/etc,upperdir=$folder/upper,workdir=$folder/work /etc
  for d in /var/lib /var/cache /var/log; do mount -t tmpfs none \$d; done
  rm -rf /etc/libvirt; mkdir /etc/libvirt
  grep -q ^libvirt-qemu: /etc/passwd || echo libvirt-qemu:x:64055:64055::/:/bin/false >>/etc/passwd
  grep -q ^libvirt-qemu: /etc/group || echo libvirt-qemu:x:64055: >>/etc/group
  grep -q ^kvm: /etc/group || echo kvm:x:64056: >>/etc/group"
on 1 tee /etc/libvirt/qemu.conf >/dev/null <<'CONF'
user = "root"
group = "root"
security_driver = "none"
stdio_handler = "file"
cgroup_controllers = []
namespaces = []
remember_owner = 0
CONF
cat >"$folder/vm.xml" <<'XML'
<domain type='qemu'><name>vm</name><memory unit='MiB'>16</memory>
<os><type arch='x86_64' machine='pc'>hvm</type></os><on_crash>preserve</on_crash>
<devices><controller type='usb' model='none'/><memballoon model='none'/><panic model='isa'/></devices></domain>
XML
start_libvirtd
quietly define "$folder/vm.xml"
