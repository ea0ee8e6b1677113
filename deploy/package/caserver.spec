# scripts/package stages the files. rpm must not strip or compile them, nor offer their libraries to other packages.
%global __os_install_post %{nil}
%global _build_id_links none

Name: caserver
Version: @VERSION@
Release: @REVISION@
Summary: Replicated certificate authority for service meshes
License: LicenseRef-None
AutoReqProv: no
Requires: libc.so.6(GLIBC_@GLIBC@)(64bit), libgcc_s.so.1()(64bit), libstdc++.so.6()(64bit)
Requires: coreutils, findutils, grep
Recommends: ca-certificates, logrotate

%description
The server, the workload agent and the command line, with their own Python.
The package starts nothing; see "caserver help".

%install
cp -a %{staged}/usr %{buildroot}/

# Only after the transaction are the files of the former version gone.
%posttrans
@RELEASES@
activate

%preun
@RELEASES@
[ "$1" -ne 0 ] || remove

%files
%defattr(-, root, root, -)
/usr/bin/caserver
/usr/lib/caserver
/usr/share/doc/caserver
