# scripts/package stages the files. rpm must not strip or compile them, nor offer their libraries to other packages.
%global __os_install_post %{nil}
%global _build_id_links none

Name: caserver
Version: @VERSION@
Release: @REVISION@
Summary: Replicated certificate authority for service meshes
# rpm demands this field. caserver has no licence; the file NOTICES.txt has those of the bundled software.
License: LicenseRef-None
Group: System Environment/Daemons
Packager: @MAINTAINER@
AutoReqProv: no
Requires: libc.so.6(GLIBC_@GLIBC@)(64bit), libgcc_s.so.1()(64bit), libstdc++.so.6()(64bit)
Requires: coreutils, findutils, grep
Recommends: ca-certificates, logrotate

%description
The server, the workload agent and the command line, with their own Python.
The package starts nothing; see "caserver help".
caserver has no licence. NOTICES.txt has those of the bundled software.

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
%dir /usr/share/doc/caserver
%doc /usr/share/doc/caserver/BUNDLED.txt
%doc /usr/share/man/man1/caserver.1.gz
%dir /usr/share/licenses/caserver
%license /usr/share/licenses/caserver/NOTICES.txt

%changelog
* @DATE@ @MAINTAINER@ - @VERSION@-@REVISION@
- Release @VERSION@. "caserver help releases" says how releases differ.
