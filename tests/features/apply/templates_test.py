"""The order in which the guide replaces a template of DNS names."""

import re

from cryptography.x509 import DNSName, SubjectAlternativeName

from caserver.pki.certificates import load_certificate
from tests.testkit.cli import applying
from tests.testkit.manual import section

site = applying.site


async def test_a_leaf_has_both_names_before_it_loses_the_old_one(site):
    both, only_new = re.findall(
        r"(?s)```hcl\n(.*?)```", section("guides/apply.md#change-the-dns-names-of-all-services")
    )
    await site.apply(
        'ca { leaf_dns_names = ["{service}.mesh.internal"], leaf_common_name = "{service}.mesh.internal" }'
    )

    async def names_after(text, service):
        await site.apply(text)
        leaf = load_certificate(
            (await site.run("cert", service, "-format=pem")).out.partition("-----\n-----")[0] + "-----\n"
        )
        return set(leaf.extensions.get_extension_for_class(SubjectAlternativeName).value.get_values_for_type(DNSName))

    assert await names_after(both, "web") == {"web.mesh.internal", "web.example.internal"}
    assert await names_after(only_new, "db") == {"db.example.internal"}
