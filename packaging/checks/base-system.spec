# Tells RPM on the check's Debian what is installed there. It names no more than RHEL 9 has: glibc 2.34, libgcc and OpenSSL 3.0.
# So the check fails if the packages begin to need anything else.
Name: base-system
Version: 1
Release: 1
Summary: The base system
License: MIT OR Apache-2.0
BuildArch: noarch
Provides: ca-certificates
Provides: systemd /bin/sh rtld(GNU_HASH)
%{lua:
local function provide(library, versions)
    print("Provides: " .. library .. "()(64bit)\n")
    for _, version in ipairs(versions) do print("Provides: " .. library .. "(" .. version .. ")(64bit)\n") end
end
local glibc = {"GLIBC_2.2.5", "GLIBC_2.3.2", "GLIBC_2.3.3", "GLIBC_2.3.4"}
for minor = 3, 34 do table.insert(glibc, "GLIBC_2." .. minor) end
for _, library in ipairs({"libc.so.6", "libm.so.6", "ld-linux-x86-64.so.2", "ld-linux-aarch64.so.1"}) do provide(library, glibc) end
provide("libgcc_s.so.1", {"GCC_3.0", "GCC_3.3", "GCC_3.4", "GCC_4.2.0"})
provide("libssl.so.3", {"OPENSSL_3.0.0"})
provide("libcrypto.so.3", {"OPENSSL_3.0.0"})
}

%description
The base system.

%files
